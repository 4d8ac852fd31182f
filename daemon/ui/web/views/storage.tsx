// Host volumes, CSI volumes and CSI plugins, with what claims them.

import { encodeSegment, url } from "../api/client";
import { useList, useQuery } from "../api/query";
import type { CsiVolume, Dict, HostVolume, HostVolumeClaim, Plugin, PluginHealth, PluginInstance } from "../api/types";
import { AllocationTable } from "../components/allocations";
import { Card, Empty, DescriptionList, Header, IdLink, QueryView, Status } from "../components/basics";
import { NamespaceSelect, Table } from "../components/table";
import { bytes, entries, printable } from "../lib/format";
import { links, pageUrl, useParam } from "../lib/router";

const WATCH = { topics: ["CSIVolume", "HostVolume", "Node", "Allocation"] };
const breadcrumbs = (): [string, string][] => [["Storage", pageUrl("storage")]];
const schedulable = (volume: CsiVolume) => <Status value={volume.Schedulable ? "schedulable" : "unschedulable"} />;

function HealthBadge({ health, kind }: { health: PluginHealth; kind: "Controllers" | "Nodes" }) {
  const [healthy, expected] = [health[`${kind}Healthy`], health[`${kind}Expected`]];
  return (
    <Status
      value={`${healthy} of ${expected} healthy`}
      tone={expected === 0 ? "neutral" : healthy >= expected ? "good" : healthy ? "warn" : "bad"}
    />
  );
}

export function Storage() {
  const [namespace, setNamespace] = useParam("namespace", "*");
  const host = useList<HostVolume>(url("/v1/volumes", { type: "host", namespace }), WATCH);
  const csi = useList<CsiVolume>(url("/v1/volumes", { type: "csi", namespace }), WATCH);
  const plugins = useList<Plugin>("/v1/plugins?type=csi", WATCH);
  return (
    <>
      <Header title="Storage">
        <NamespaceSelect value={namespace} onChange={setNamespace} />
      </Header>
      <Card title="Host volumes">
        <QueryView query={host} subject="host volumes">
          {(rows) => (
            <Table
              rows={rows}
              rowKey={(row) => row.ID}
              empty={
                <Empty title="No dynamic host volumes">
                  Create one with <code>nomadctl volume create</code>. Those in a node's configuration are on its page.
                </Empty>
              }
              columns={[
                [
                  "Volume",
                  (row) => (
                    <a class="name" href={links.volume("host", row.ID, row.Namespace)}>
                      {printable(row.Name)}
                    </a>
                  ),
                  "text",
                ],
                ["State", (row) => <Status value={row.State} />],
                ["Namespace", (row) => row.Namespace, "desktop-only"],
                ["Node", (row) => <IdLink id={row.NodeID} href={links.node(row.NodeID)} />, "desktop-only"],
                ["Plugin", (row) => row.PluginID, "desktop-only"],
              ]}
            />
          )}
        </QueryView>
      </Card>
      <Card title="CSI volumes">
        <QueryView query={csi} subject="CSI volumes">
          {(rows) => (
            <Table
              rows={rows}
              rowKey={(row) => `${row.Namespace}/${row.ID}`}
              empty="No CSI volumes"
              columns={[
                [
                  "Volume",
                  (row) => (
                    <a class="name" href={links.volume("csi", row.ID, row.Namespace)}>
                      {printable(row.ID)}
                    </a>
                  ),
                  "text",
                ],
                ["State", schedulable],
                ["Namespace", (row) => row.Namespace, "desktop-only"],
                [
                  "Claims",
                  (row) => `${row.CurrentWriters ?? 0} writing, ${row.CurrentReaders ?? 0} reading`,
                  "desktop-only",
                ],
                ["Plugin", (row) => <a href={links.plugin(row.PluginID)}>{row.PluginID}</a>, "desktop-only"],
              ]}
            />
          )}
        </QueryView>
      </Card>
      <Card title="CSI plugins">
        <QueryView query={plugins} subject="plugins">
          {(rows) => (
            <Table
              rows={rows}
              rowKey={(row) => row.ID}
              empty={
                <Empty title="No CSI plugins">
                  A plugin is a job with a <code>csi_plugin</code> block.
                </Empty>
              }
              columns={[
                [
                  "Plugin",
                  (row) => (
                    <a class="name" href={links.plugin(row.ID)}>
                      {row.ID}
                    </a>
                  ),
                  "text",
                ],
                ["Controllers", (row) => <HealthBadge health={row} kind="Controllers" />, "desktop-only"],
                ["Nodes", (row) => <HealthBadge health={row} kind="Nodes" />],
                ["Provider", (row) => row.Provider, "desktop-only"],
              ]}
            />
          )}
        </QueryView>
      </Card>
    </>
  );
}

function CsiDetails({ volume }: { volume: CsiVolume }) {
  return (
    <>
      <Card>
        <DescriptionList
          items={{
            State: schedulable(volume),
            Namespace: volume.Namespace,
            Plugin: <a href={links.plugin(volume.PluginID)}>{volume.PluginID}</a>,
            Capacity: Boolean(volume.Capacity) && bytes(volume.Capacity ?? 0),
            "Access mode": volume.AccessMode,
            "Attachment mode": volume.AttachmentMode,
            "External ID": volume.ExternalID,
          }}
        />
      </Card>
      <Card title="Claims">
        <Table
          rows={volume.Claims ?? []}
          rowKey={(claim) => claim.AllocID}
          empty="Nothing claims this volume"
          columns={[
            ["Allocation", (claim) => <IdLink id={claim.AllocID} href={links.allocation(claim.AllocID)} />],
            ["Mode", (claim) => claim.Mode],
            [
              "State",
              (claim) => (
                <>
                  <Status
                    value={claim.Step}
                    tone={claim.LastError ? "bad" : claim.Step === "taken" ? "good" : "busy"}
                  />
                  <small class="detail">{printable(claim.LastError)}</small>
                </>
              ),
              "text",
            ],
            ["Node", (claim) => <IdLink id={claim.NodeID} href={links.node(claim.NodeID)} />, "desktop-only"],
          ]}
        />
      </Card>
    </>
  );
}

function HostDetails({ volume }: { volume: HostVolume }) {
  const claims =
    useList<HostVolumeClaim>(url("/v1/volumes/claims", { namespace: volume.Namespace }), WATCH).data?.filter(
      (claim) => claim.VolumeID === volume.ID,
    ) ?? [];
  return (
    <>
      <Card>
        <DescriptionList
          items={{
            State: <Status value={volume.State} />,
            Namespace: volume.Namespace,
            Node: <IdLink id={volume.NodeID} href={links.node(volume.NodeID)} />,
            Plugin: volume.PluginID,
            Capacity: volume.CapacityBytes > 0 && bytes(volume.CapacityBytes),
            Path: volume.HostPath && <span class="mono">{volume.HostPath}</span>,
          }}
        />
      </Card>
      {claims.length > 0 && (
        <Card title="Sticky claims">
          <Table
            rows={claims}
            rowKey={(claim) => claim.ID}
            empty=""
            columns={[
              ["Job", (claim) => <a href={links.jobOf(claim)}>{printable(claim.JobID)}</a>, "text"],
              ["Group", (claim) => claim.TaskGroupName, "text"],
              ["Allocation", (claim) => <IdLink id={claim.AllocID} href={links.allocation(claim.AllocID)} />],
            ]}
          />
        </Card>
      )}
    </>
  );
}

export function VolumePage({ kind, id, namespace }: { kind: "csi" | "host"; id: string; namespace: string }) {
  const query = useQuery<CsiVolume | HostVolume>(url(`/v1/volume/${kind}/${encodeSegment(id)}`, { namespace }), WATCH);
  return (
    <>
      <Header title={query.data?.Name || id} breadcrumbs={breadcrumbs()} />
      <QueryView query={query} subject="this volume">
        {(volume) => (
          <>
            {"Schedulable" in volume ? <CsiDetails volume={volume} /> : <HostDetails volume={volume} />}
            <Card title="Allocations">
              <AllocationTable allocations={volume.Allocations ?? []} empty="No allocation uses this volume" />
            </Card>
          </>
        )}
      </QueryView>
    </>
  );
}

export function PluginPage({ id }: { id: string }) {
  const query = useQuery<Plugin>(`/v1/plugin/csi/${encodeSegment(id)}`, WATCH);
  const instances = (title: string, byNode: Dict<PluginInstance>) => (
    <Card title={title}>
      <Table
        rows={entries(byNode)}
        rowKey={([node]) => node}
        empty="None are running"
        columns={[
          ["Node", ([node]) => <IdLink id={node} href={links.node(node)} />],
          ["Allocation", ([, instance]) => <IdLink id={instance.AllocID} href={links.allocation(instance.AllocID)} />],
          [
            "Health",
            ([, instance]) => (
              <>
                <Status value={instance.Healthy ? "healthy" : "unhealthy"} />
                {!instance.Healthy && <small class="detail">{printable(instance.HealthDescription)}</small>}
              </>
            ),
            "text",
          ],
        ]}
      />
    </Card>
  );
  return (
    <>
      <Header title={id} breadcrumbs={breadcrumbs()} />
      <QueryView query={query} subject="this plugin">
        {(plugin) => (
          <>
            <Card>
              <DescriptionList
                items={{
                  Provider: plugin.Provider,
                  Version: plugin.Version,
                  Controllers: <HealthBadge health={plugin} kind="Controllers" />,
                  Nodes: <HealthBadge health={plugin} kind="Nodes" />,
                }}
              />
            </Card>
            {instances("Controller plugins", plugin.Controllers)}
            {instances("Node plugins", plugin.Nodes)}
          </>
        )}
      </QueryView>
    </>
  );
}
