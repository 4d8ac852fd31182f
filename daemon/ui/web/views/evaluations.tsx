// The scheduler's evaluations, and the details of one.

import { useEffect } from "preact/hooks";
import { encodeSegment, url } from "../api/client";
import { useList, usePage, useQuery } from "../api/query";
import type { AllocationStub, Deployment, Evaluation } from "../api/types";
import { AllocationTable } from "../components/allocations";
import { Card, DescriptionList, Header, IdLink, QueryView, Loading, Select, Status, Time } from "../components/basics";
import { PlacementFailures } from "../components/diff";
import { NamespaceSelect, PAGE_SIZE, Table, TokenPager } from "../components/table";
import { entries, printable, shortId } from "../lib/format";
import { links, navigate, pageUrl, useParam } from "../lib/router";

function outcome({ FailedTGAllocs, WaitingGroups, FailedGroups, StatusDescription }: Evaluation): string {
  const describeGroups = (text: string, groups: string[] | null | undefined) =>
    groups?.length && `${text} ${groups.join(", ")}`;
  const parts = [
    describeGroups(
      "Could not place",
      entries(FailedTGAllocs).map(([group]) => group),
    ),
    describeGroups("Dependencies hold back", WaitingGroups),
    describeGroups("A dependency failed for", FailedGroups),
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
              <Status value={row.Status} />
              <small class="detail">{outcome(row)}</small>
            </>
          ),
          "text",
        ],
        ["Triggered by", (row) => row.TriggeredBy, "desktop-only"],
        ["Priority", (row) => row.Priority, "desktop-only"],
        ["Created", (row) => <Time value={row.CreateTime} />, "desktop-only"],
      ]}
    />
  );
}

function EvaluationPage({ id }: { id: string }) {
  const query = useQuery<Evaluation>(`/v1/evaluation/${encodeSegment(id)}`, { topics: ["Evaluation"], key: id });
  const allocations = useList<AllocationStub>(`/v1/evaluation/${encodeSegment(id)}/allocations`, {
    topics: ["Allocation"],
    job: query.data?.JobID,
  });
  const evaluationLink = (related?: string) => related && <IdLink id={related} href={links.evaluation(related)} />;
  return (
    <>
      <Header
        title={`Evaluation ${shortId(id)}`}
        breadcrumbs={[["Evaluations", pageUrl("evaluations")]]}
        badges={query.data && <Status value={query.data.Status} />}
      />
      <QueryView query={query} subject="this evaluation">
        {(evaluation) => (
          <>
            <PlacementFailures groups={evaluation.FailedTGAllocs} />
            <Card>
              <DescriptionList
                items={{
                  Job: <a href={links.jobOf(evaluation)}>{printable(evaluation.JobID)}</a>,
                  "Triggered by": evaluation.TriggeredBy,
                  Outcome: outcome(evaluation),
                  Priority: evaluation.Priority,
                  Created: <Time value={evaluation.CreateTime} />,
                  Previous: evaluationLink(evaluation.PreviousEval),
                  "Retried by": evaluationLink(evaluation.BlockedEval),
                }}
              />
            </Card>
            <Card title="Placed allocations">
              <QueryView query={allocations} subject="allocations">
                {(rows) => <AllocationTable allocations={rows} hide="job" />}
              </QueryView>
            </Card>
          </>
        )}
      </QueryView>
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
        <QueryView query={query} subject="evaluations">
          {({ items, next }) => (
            <>
              <EvaluationTable evaluations={items} withJob />
              <TokenPager next={next} />
            </>
          )}
        </QueryView>
      </Card>
    </>
  );
}

/** A deployment is shown on its job's page. */
export function DeploymentRedirect({ id }: { id: string }) {
  const query = useQuery<Deployment>(`/v1/deployment/${encodeSegment(id)}`);
  useEffect(() => {
    if (query.data) navigate(links.jobOf(query.data, "deployments"), true);
  }, [query.data]);
  return (
    <>
      <Header title={`Deployment ${shortId(id)}`} />
      <QueryView query={query} subject="this deployment">
        {() => <Loading />}
      </QueryView>
    </>
  );
}
