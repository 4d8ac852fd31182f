// Services of both providers, with the health and addresses of their instances.

import { encodeSegment, url } from "../api/client";
import { useList } from "../api/query";
import type { List, ServiceInstance } from "../api/types";
import { Card, Empty, Header, IdLink, QueryView, Search, Status, Tag } from "../components/basics";
import { NamespaceSelect, Table } from "../components/table";
import { hostPort, includes, printable } from "../lib/format";
import { links, pageUrl, useParam } from "../lib/router";

/** An instance's health includes that of its node. */
export const SERVICE_WATCH = { topics: ["Service", "Node"], interval: 10_000 };

const useInstances = (name: string, namespace: string) =>
  useList<ServiceInstance>(url(`/v1/service/${encodeSegment(name)}`, { namespace, provider: "all" }), SERVICE_WATCH);

const Tags = ({ tags }: { tags: List<string> }) => (
  <span class="badges">
    {tags?.map((tag) => (
      <Tag key={tag}>{printable(tag)}</Tag>
    ))}
  </span>
);

export function InstanceTable({ instances, show }: { instances: ServiceInstance[]; show: "service" | "job" }) {
  const health = (instance: ServiceInstance) => (
    <>
      <Status value={instance.Status} />
      {instance.Checks?.filter((check) => check.Status !== "passing").map((check, index) => (
        <small key={index} class="detail">
          {printable(`${check.Name}: ${check.Output}`)}
        </small>
      ))}
    </>
  );
  return (
    <Table
      rows={instances}
      rowKey={(instance) => instance.ID}
      empty={<Empty title="No instances are registered">A service is registered while its allocation runs.</Empty>}
      columns={[
        show === "service" && [
          "Service",
          (instance) => (
            <a class="name" href={links.service(instance.ServiceName, instance.Namespace)}>
              {instance.ServiceName}
            </a>
          ),
          "text",
        ],
        ["Address", (instance) => hostPort(instance.Address, instance.Port), "mono"],
        ["Health", health, "text"],
        show === "job" && [
          "Job",
          (instance) => <a href={links.jobOf(instance)}>{printable(instance.JobID)}</a>,
          "desktop-only",
        ],
        [
          "Allocation",
          (instance) => <IdLink id={instance.AllocID} href={links.allocation(instance.AllocID)} />,
          "desktop-only",
        ],
        ["Provider", (instance) => instance.Provider, "desktop-only"],
        ["Tags", (instance) => <Tags tags={instance.Tags} />, "desktop-only text"],
      ]}
    />
  );
}

function Health({ name, namespace }: { name: string; namespace: string }) {
  const instances = useInstances(name, namespace).data;
  if (!instances) return null;
  const passing = instances.filter((instance) => instance.Status === "passing").length;
  const addresses = instances.slice(0, 3).map((instance) => hostPort(instance.Address, instance.Port));
  return (
    <>
      <Status
        value={`${passing} of ${instances.length} passing`}
        tone={passing === instances.length ? "good" : passing ? "warn" : "bad"}
      />
      <small class="detail mono">
        {addresses.join(", ")}
        {instances.length > 3 && ", …"}
      </small>
    </>
  );
}

export function Services() {
  const [namespace, setNamespace] = useParam("namespace", "*");
  const [search, setSearch] = useParam("search");
  const query = useList<{ Namespace: string; Services: List<{ ServiceName: string; Tags: List<string> }> }>(
    url("/v1/services", { namespace, provider: "all" }),
    SERVICE_WATCH,
  );
  const rows = (query.data ?? []).flatMap(({ Namespace, Services }) =>
    (Services ?? []).map((service) => ({ ...service, Namespace })),
  );
  return (
    <>
      <Header title="Services" />
      <div class="toolbar">
        <Search label="Search services" value={search} onChange={setSearch} />
        <NamespaceSelect value={namespace} onChange={setNamespace} />
      </div>
      <Card>
        <QueryView query={query} subject="services">
          {() => (
            <Table
              rows={rows.filter((row) => includes(search, row.ServiceName, ...(row.Tags ?? [])))}
              rowKey={(row) => `${row.Namespace}/${row.ServiceName}`}
              empty={
                search ? (
                  "No service matches"
                ) : (
                  <Empty title="No services yet">
                    A job registers one with a <code>service</code> block.
                  </Empty>
                )
              }
              columns={[
                [
                  "Service",
                  (row) => (
                    <a class="name" href={links.service(row.ServiceName, row.Namespace)}>
                      {row.ServiceName}
                    </a>
                  ),
                  "text",
                ],
                rows.some((row) => row.Namespace !== "default") && [
                  "Namespace",
                  (row) => row.Namespace,
                  "desktop-only",
                ],
                ["Instances", (row) => <Health name={row.ServiceName} namespace={row.Namespace} />, "text"],
                ["Tags", (row) => <Tags tags={row.Tags} />, "desktop-only text"],
              ]}
            />
          )}
        </QueryView>
      </Card>
    </>
  );
}

export function ServicePage({ name, namespace }: { name: string; namespace: string }) {
  return (
    <>
      <Header
        title={name}
        breadcrumbs={[["Services", pageUrl("services")]]}
        badges={namespace !== "default" && <Tag>{namespace}</Tag>}
      />
      <Card>
        <QueryView query={useInstances(name, namespace)} subject="this service">
          {(instances) => <InstanceTable instances={instances} show="job" />}
        </QueryView>
      </Card>
    </>
  );
}
