// The scheduler's evaluations, and the details of one.

import { useEffect } from "preact/hooks";
import { segment, url } from "../api/client";
import { useList, usePage, useQuery } from "../api/query";
import type { AllocationStub, Deployment, Evaluation } from "../api/types";
import { AllocationTable } from "../components/allocations";
import { Card, Facts, Header, IdLink, Loaded, Loading, Select, Status, Time } from "../components/basics";
import { PlacementFailures } from "../components/diff";
import { NamespaceSelect, PAGE_SIZE, Table, TokenPager } from "../components/table";
import { entries, printable, shortId } from "../lib/format";
import { links, navigate, page, useParam } from "../lib/router";

function outcome({ FailedTGAllocs, WaitingGroups, FailedGroups, StatusDescription }: Evaluation): string {
  const about = (text: string, groups: string[] | null | undefined) => groups?.length && `${text} ${groups.join(", ")}`;
  const parts = [
    about(
      "Could not place",
      entries(FailedTGAllocs).map(([group]) => group),
    ),
    about("Dependencies hold back", WaitingGroups),
    about("A dependency failed for", FailedGroups),
  ];
  return printable(parts.filter(Boolean).join("; ") || (StatusDescription ?? ""));
}

export function EvaluationTable({ evaluations, withJob = false }: { evaluations: Evaluation[]; withJob?: boolean }) {
  return (
    <Table
      rows={evaluations}
      rowKey={(row) => row.ID}
      empty="No evaluations"
      columns={[
        ["Evaluation", (row) => <IdLink id={row.ID} href={links.evaluation(row.ID)} />],
        withJob && ["Job", (row) => <a href={links.jobOf(row)}>{printable(row.JobID)}</a>, "text"],
        [
          "Status",
          (row) => (
            <>
              <Status is={row.Status} />
              <small class="detail">{outcome(row)}</small>
            </>
          ),
          "text",
        ],
        ["Triggered by", (row) => row.TriggeredBy, "wide"],
        ["Priority", (row) => row.Priority, "wide"],
        ["Created", (row) => <Time at={row.CreateTime} />, "wide"],
      ]}
    />
  );
}

function EvaluationPage({ id }: { id: string }) {
  const query = useQuery<Evaluation>(`/v1/evaluation/${segment(id)}`, { topics: ["Evaluation"], key: id });
  const allocations = useList<AllocationStub>(`/v1/evaluation/${segment(id)}/allocations`, {
    topics: ["Allocation"],
    job: query.data?.JobID,
  });
  const other = (related?: string) => related && <IdLink id={related} href={links.evaluation(related)} />;
  return (
    <>
      <Header
        title={`Evaluation ${shortId(id)}`}
        trail={[["Evaluations", page("evaluations")]]}
        badges={query.data && <Status is={query.data.Status} />}
      />
      <Loaded query={query} what="this evaluation">
        {(evaluation) => (
          <>
            <PlacementFailures groups={evaluation.FailedTGAllocs} />
            <Card>
              <Facts
                of={{
                  Job: <a href={links.jobOf(evaluation)}>{printable(evaluation.JobID)}</a>,
                  "Triggered by": evaluation.TriggeredBy,
                  Outcome: outcome(evaluation),
                  Priority: evaluation.Priority,
                  Created: <Time at={evaluation.CreateTime} />,
                  Previous: other(evaluation.PreviousEval),
                  "Retried by": other(evaluation.BlockedEval),
                }}
              />
            </Card>
            <Card title="Placed allocations">
              <Loaded query={allocations} what="allocations">
                {(all) => <AllocationTable allocations={all} hide="job" />}
              </Loaded>
            </Card>
          </>
        )}
      </Loaded>
    </>
  );
}

export function Evaluations() {
  const [id] = useParam("currentEval");
  const [namespace, setNamespace] = useParam("namespace", "*");
  const [status, setStatus] = useParam("status");
  const [token] = useParam("page");
  const query = usePage<Evaluation>(
    id ? null : url("/v1/evaluations", { namespace, status, reverse: true, per_page: PAGE_SIZE, next_token: token }),
    { topics: ["Evaluation"] },
  );
  if (id) return <EvaluationPage key={id} id={id} />;
  return (
    <>
      <Header title="Evaluations" />
      <div class="toolbar">
        <NamespaceSelect value={namespace} onChange={setNamespace} />
        <Select
          label="Status"
          value={status}
          onChange={setStatus}
          options={[["", "Any status"], "pending", "blocked", "complete", "failed", "canceled"]}
        />
      </div>
      <Card>
        <Loaded query={query} what="evaluations">
          {({ items, next }) => (
            <>
              <EvaluationTable evaluations={items} withJob />
              <TokenPager next={next} />
            </>
          )}
        </Loaded>
      </Card>
    </>
  );
}

/** A deployment is shown on its job's page. */
export function DeploymentRedirect({ id }: { id: string }) {
  const query = useQuery<Deployment>(`/v1/deployment/${segment(id)}`);
  useEffect(() => {
    if (query.data) navigate(links.jobOf(query.data, "deployments"), true);
  }, [query.data]);
  return (
    <>
      <Header title={`Deployment ${shortId(id)}`} />
      <Loaded query={query} what="this deployment">
        {() => <Loading />}
      </Loaded>
    </>
  );
}
