// The overview: health, capacity, and what needs attention.

import { type JobRef, getPage, leaderless, url } from "../api/client";
import { JOB_TOPICS, useList, useLiveQuery, usePage } from "../api/query";
import { useAccess } from "../api/session";
import type { AllocationStub, Deployment, JobStub, NodeStub } from "../api/types";
import { Bar, Card, Empty, Header, QueryView, Meter, Notice, Status } from "../components/basics";
import { usePaged } from "../components/table";
import { Explanations, useExplanations } from "../components/explanations";
import { count, groupBy, epochMillis, mebibytes, megahertz, plural, printable, values } from "../lib/format";
import { links, pageUrl } from "../lib/router";
import {
  MAX_ALLOCATIONS,
  type Tone,
  activeDeploymentsApi,
  allocationStatus,
  awaitsPromotion,
  capacityOf,
  jobStatus,
  liveAllocationsApi,
  nodeStatus,
  reservedBy,
  toneOf,
  total,
} from "../lib/status";
import { useStore } from "../lib/store";
import { JobTable } from "./jobs";
import { useServers } from "./servers";

interface JobIssue extends JobRef {
  label: string;
  tone: Tone;
  detail: string;
}

/** An allocation that is pending for less than this is merely starting. */
const START_GRACE_PERIOD = 30_000;
const RECENT_JOBS = 6;

async function loadJobs(
  signal: AbortSignal,
): Promise<{ jobs: JobStub[]; issues: JobIssue[]; deployments: Deployment[] }> {
  const notRunningFilter = 'DesiredStatus == "run" and ClientStatus != "running" and ClientStatus != "complete"';
  const [jobs, deployments, failed, allocations] = await Promise.all([
    getPage<JobStub>("/v1/jobs?namespace=*", signal),
    getPage<Deployment>(activeDeploymentsApi("*"), signal),
    getPage<Deployment>(url("/v1/deployments", { namespace: "*", filter: 'Status == "failed"' }), signal),
    getPage<AllocationStub>(
      url("/v1/allocations", { namespace: "*", filter: notRunningFilter, reverse: true, per_page: 2000 }),
      signal,
    ),
  ]);
  const byJob = <T extends { Namespace: string; JobID: string }>(items: T[]) =>
    groupBy(items, (item) => `${item.Namespace}/${item.JobID}`);
  const [deploymentsOf, allocationsOf] = [byJob([...deployments.items, ...failed.items]), byJob(allocations.items)];
  const issues = jobs.items.flatMap((job) => {
    const key = `${job.Namespace}/${job.ID}`;
    const issue = findIssue(job, deploymentsOf.get(key) ?? [], allocationsOf.get(key) ?? []);
    return issue ? [{ ID: job.ID, Namespace: job.Namespace, label: issue[0], tone: issue[1], detail: issue[2] }] : [];
  });
  issues.sort((a, b) => Number(b.tone === "bad") - Number(a.tone === "bad"));
  return { jobs: jobs.items.filter((job) => !job.ParentID), issues, deployments: deployments.items };
}

/** A job's most urgent issue. `allocations` are those that should run and do not. */
function findIssue(
  job: JobStub,
  deployments: Deployment[],
  allocations: AllocationStub[],
): [string, Tone, string] | undefined {
  if (job.Stop || jobStatus(job) === "complete") return undefined;
  const deployment = deployments.find((candidate) => candidate.JobVersion === job.Version);
  const current = allocations.filter((allocation) => !allocation.NextAllocation);
  const failing = current.filter((allocation) => allocationStatus(allocation) !== "pending");
  if (failing.length > 0)
    return [
      job.Status === "dead" ? "failed" : "failing",
      "bad",
      `${plural(failing.length, "allocation")} failed, lost or restarting.`,
    ];
  if (jobStatus(job) === "failed") return ["failed", "bad", "The job has ended without success."];
  if (deployment?.Status === "failed") return ["deployment failed", "bad", deployment.StatusDescription];
  if (values(job.JobSummary?.Summary).some((group) => group.Queued > 0))
    return ["unplaced", "warn", "Some allocations are not placed."];
  if (deployment && awaitsPromotion(deployment)) return ["needs promotion", "busy", "The canaries are healthy."];
  if (deployment?.Status === "paused") return ["paused", "warn", deployment.StatusDescription];
  if (current.some((allocation) => Date.now() - epochMillis(allocation.CreateTime) > START_GRACE_PERIOD))
    return ["not started", "warn", "Some allocations are placed but do not run yet."];
  return undefined;
}

function JobIssueItem({ issue }: { issue: JobIssue }) {
  const explanations = useExplanations(issue);
  return (
    <li>
      <div class="row">
        <a class="name" href={links.job(issue)}>
          {printable(issue.ID)}
        </a>
        {issue.Namespace !== "default" && <span class="muted">{issue.Namespace}</span>}
        <Status value={issue.label} tone={issue.tone} />
      </div>
      {explanations?.length ? <Explanations explanations={explanations} /> : <p class="muted">{issue.detail}</p>}
    </li>
  );
}

function IssueList({ issues, nodes }: { issues: JobIssue[]; nodes: NodeStub[] }) {
  const { pageItems, pager } = usePaged(issues, 8);
  const unavailableNodes = [...groupBy(nodes, nodeStatus)].filter(([status]) =>
    ["down", "disconnected", "draining"].includes(status),
  );
  if (issues.length + unavailableNodes.length === 0)
    return (
      <Empty title="Nothing needs attention">
        Unplaced and failing jobs, and deployments that wait for you, appear here with their reasons.
      </Empty>
    );
  return (
    <>
      <ul class="list">
        {unavailableNodes.map(([status, members]) => (
          <li key={status}>
            <div class="row">
              <a class="name" href={pageUrl("clients", { status })}>
                {plural(members.length, "node")}
              </a>
              <Status value={status} />
            </div>
            <p class="muted">
              {members
                .slice(0, 8)
                .map((node) => node.Name)
                .join(", ")}
              {members.length > 8 && ", …"}
            </p>
          </li>
        ))}
        {pageItems.map((issue) => (
          <JobIssueItem key={`${issue.Namespace}/${issue.ID}`} issue={issue} />
        ))}
      </ul>
      {pager}
    </>
  );
}

function StatusSummary({
  name,
  href,
  statuses,
  primaryStatus,
  note,
}: {
  name: string;
  href: string;
  statuses: string[];
  primaryStatus: string;
  note?: string;
}) {
  const groups = [...groupBy(statuses, (status) => status)].sort(
    ([a], [b]) => Number(b === primaryStatus) - Number(a === primaryStatus) || a.localeCompare(b),
  );
  const text = groups.map(([status, members]) => `${count(members.length)} ${status}`).join(", ") || "none";
  return (
    <a class="stat" href={href}>
      <span class="muted">{name}</span>
      <strong>
        {count(statuses.filter((status) => status === primaryStatus).length)}
        <small> / {count(statuses.length)}</small>
      </strong>
      <Bar parts={groups.map(([status, members]) => [toneOf(status), members.length])} label={text} />
      <span class="muted">{note ?? text}</span>
    </a>
  );
}

export function Overview() {
  const access = useAccess();
  const canReadNodes = access.has("Node", "read");
  const jobs = useLiveQuery("overview", loadJobs, { topics: JOB_TOPICS, interval: 10_000 });
  const nodes = useList<NodeStub>(canReadNodes ? "/v1/nodes?resources=true" : null, { topics: ["Node"] }).data;
  const allocations = usePage<AllocationStub>(canReadNodes ? liveAllocationsApi : null, {
    topics: ["Allocation"],
  }).data;
  const servers = useServers(canReadNodes).data?.filter((server) => server.isLocal && server.Status !== "left");
  const hasNoLeader = useStore(leaderless);
  const capacity = total(nodes?.filter((node) => node.Status === "ready").map(capacityOf) ?? []);
  const used = total(allocations?.items.map(reservedBy) ?? []);
  const runJob = access.can("submit-job") && (
    <a class="button primary" href={pageUrl("jobs/run")}>
      Run a job
    </a>
  );
  return (
    <>
      <Header title="Overview">{runJob}</Header>
      <QueryView query={jobs} subject="the cluster's jobs">
        {({ jobs, issues, deployments }) => (
          <>
            <div class="stats">
              <StatusSummary
                name="Jobs"
                href={pageUrl("jobs")}
                statuses={jobs.map(jobStatus)}
                primaryStatus="running"
              />
              {canReadNodes && (
                <>
                  <StatusSummary
                    name="Nodes"
                    href={pageUrl("clients")}
                    statuses={nodes?.map(nodeStatus) ?? []}
                    primaryStatus="ready"
                  />
                  <StatusSummary
                    name="Servers"
                    href={pageUrl("servers")}
                    statuses={servers?.map((server) => server.Status) ?? []}
                    primaryStatus="alive"
                    note={hasNoLeader ? "no leader" : undefined}
                  />
                  <Meter name="CPU reserved" used={used.cpu} capacity={capacity.cpu} format={megahertz} />
                  <Meter name="Memory reserved" used={used.memory} capacity={capacity.memory} format={mebibytes} />
                </>
              )}
            </div>
            {allocations?.next && (
              <Notice tone="warn">
                The reserved capacity counts only the first {count(MAX_ALLOCATIONS)} allocations.
              </Notice>
            )}
            <Card title="Needs attention">
              <IssueList issues={issues} nodes={nodes ?? []} />
            </Card>
            <Card title="Recently submitted" actions={<a href={pageUrl("jobs")}>All jobs</a>}>
              <JobTable
                jobs={[...jobs].sort((a, b) => b.SubmitTime - a.SubmitTime).slice(0, RECENT_JOBS)}
                deployments={deployments}
                empty={
                  <Empty title="No jobs yet">
                    {access.can("submit-job") ? (
                      <>
                        <a href={pageUrl("jobs/run")}>Run one from the editor</a>, which starts with an example.
                      </>
                    ) : (
                      "None that your token may list."
                    )}
                  </Empty>
                }
              />
            </Card>
          </>
        )}
      </QueryView>
    </>
  );
}
