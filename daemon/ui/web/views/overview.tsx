// The overview: health, capacity, and what needs attention.

import { type JobRef, getPage, leaderless, url } from "../api/client";
import { JOB_TOPICS, useList, useLive, usePage } from "../api/query";
import { useAccess } from "../api/session";
import type { AllocationStub, Deployment, JobStub, NodeStub } from "../api/types";
import { Bar, Card, Empty, Header, Loaded, Meter, Notice, Status } from "../components/basics";
import { usePaged } from "../components/table";
import { Explanations, useWhy } from "../components/why";
import { count, groupBy, instant, mebibytes, megahertz, plural, printable, values } from "../lib/format";
import { links, page } from "../lib/router";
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

interface Concern extends JobRef {
  label: string;
  tone: Tone;
  detail: string;
}

/** An allocation that is pending for less than this is merely starting. */
const START_GRACE = 30_000;
const RECENT_JOBS = 6;

async function loadJobs(
  signal: AbortSignal,
): Promise<{ jobs: JobStub[]; concerns: Concern[]; deployments: Deployment[] }> {
  const troubled = 'DesiredStatus == "run" and ClientStatus != "running" and ClientStatus != "complete"';
  const [jobs, deployments, failed, allocations] = await Promise.all([
    getPage<JobStub>("/v1/jobs?namespace=*", signal),
    getPage<Deployment>(activeDeploymentsApi("*"), signal),
    getPage<Deployment>(url("/v1/deployments", { namespace: "*", filter: 'Status == "failed"' }), signal),
    getPage<AllocationStub>(
      url("/v1/allocations", { namespace: "*", filter: troubled, reverse: true, per_page: 2000 }),
      signal,
    ),
  ]);
  const byJob = <T extends { Namespace: string; JobID: string }>(items: T[]) =>
    groupBy(items, (item) => `${item.Namespace}/${item.JobID}`);
  const [deploymentsOf, allocationsOf] = [byJob([...deployments.items, ...failed.items]), byJob(allocations.items)];
  const concerns = jobs.items.flatMap((job) => {
    const key = `${job.Namespace}/${job.ID}`;
    const concern = concernOf(job, deploymentsOf.get(key) ?? [], allocationsOf.get(key) ?? []);
    return concern
      ? [{ ID: job.ID, Namespace: job.Namespace, label: concern[0], tone: concern[1], detail: concern[2] }]
      : [];
  });
  concerns.sort((a, b) => Number(b.tone === "bad") - Number(a.tone === "bad"));
  return { jobs: jobs.items.filter((job) => !job.ParentID), concerns, deployments: deployments.items };
}

/** The most urgent thing that is wrong with a job. `allocations` are those that should run and do not. */
function concernOf(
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
  if (current.some((allocation) => Date.now() - instant(allocation.CreateTime) > START_GRACE))
    return ["not started", "warn", "Some allocations are placed but do not run yet."];
  return undefined;
}

function JobConcern({ concern }: { concern: Concern }) {
  const why = useWhy(concern);
  return (
    <li>
      <div class="row">
        <a class="name" href={links.job(concern)}>
          {printable(concern.ID)}
        </a>
        {concern.Namespace !== "default" && <span class="muted">{concern.Namespace}</span>}
        <Status is={concern.label} tone={concern.tone} />
      </div>
      {why?.length ? <Explanations of={why} /> : <p class="muted">{concern.detail}</p>}
    </li>
  );
}

function Attention({ concerns, nodes }: { concerns: Concern[]; nodes: NodeStub[] }) {
  const { shown, pager } = usePaged(concerns, 8);
  const unwell = [...groupBy(nodes, nodeStatus)].filter(([status]) =>
    ["down", "disconnected", "draining"].includes(status),
  );
  if (concerns.length + unwell.length === 0)
    return (
      <Empty title="Nothing needs attention">
        Unplaced and failing jobs, and deployments that wait for you, appear here with their reasons.
      </Empty>
    );
  return (
    <>
      <ul class="list">
        {unwell.map(([status, some]) => (
          <li key={status}>
            <div class="row">
              <a class="name" href={page("clients", { status })}>
                {plural(some.length, "node")}
              </a>
              <Status is={status} />
            </div>
            <p class="muted">
              {some
                .slice(0, 8)
                .map((node) => node.Name)
                .join(", ")}
              {some.length > 8 && ", …"}
            </p>
          </li>
        ))}
        {shown.map((concern) => (
          <JobConcern key={`${concern.Namespace}/${concern.ID}`} concern={concern} />
        ))}
      </ul>
      {pager}
    </>
  );
}

function Tally({
  name,
  href,
  statuses,
  headline,
  note,
}: {
  name: string;
  href: string;
  statuses: string[];
  headline: string;
  note?: string;
}) {
  const groups = [...groupBy(statuses, (status) => status)].sort(
    ([a], [b]) => Number(b === headline) - Number(a === headline) || a.localeCompare(b),
  );
  const text = groups.map(([status, some]) => `${count(some.length)} ${status}`).join(", ") || "none";
  return (
    <a class="stat" href={href}>
      <span class="muted">{name}</span>
      <strong>
        {count(statuses.filter((status) => status === headline).length)}
        <small> / {count(statuses.length)}</small>
      </strong>
      <Bar parts={groups.map(([status, some]) => [toneOf(status), some.length])} label={text} />
      <span class="muted">{note ?? text}</span>
    </a>
  );
}

export function Overview() {
  const access = useAccess();
  const seesNodes = access.has("Node", "read");
  const jobs = useLive("overview", loadJobs, { topics: JOB_TOPICS, every: 10_000 });
  const nodes = useList<NodeStub>(seesNodes ? "/v1/nodes?resources=true" : null, { topics: ["Node"] }).data;
  const allocations = usePage<AllocationStub>(seesNodes ? liveAllocationsApi : null, { topics: ["Allocation"] }).data;
  const servers = useServers(seesNodes).data?.filter((server) => server.isLocal && server.Status !== "left");
  const hasNoLeader = useStore(leaderless);
  const capacity = total(nodes?.filter((node) => node.Status === "ready").map(capacityOf) ?? []);
  const used = total(allocations?.items.map(reservedBy) ?? []);
  const runJob = access.can("submit-job") && (
    <a class="button primary" href={page("jobs/run")}>
      Run a job
    </a>
  );
  return (
    <>
      <Header title="Overview">{runJob}</Header>
      <Loaded query={jobs} what="the cluster's jobs">
        {({ jobs, concerns, deployments }) => (
          <>
            <div class="stats">
              <Tally name="Jobs" href={page("jobs")} statuses={jobs.map(jobStatus)} headline="running" />
              {seesNodes && (
                <>
                  <Tally name="Nodes" href={page("clients")} statuses={nodes?.map(nodeStatus) ?? []} headline="ready" />
                  <Tally
                    name="Servers"
                    href={page("servers")}
                    statuses={servers?.map((server) => server.Status) ?? []}
                    headline="alive"
                    note={hasNoLeader ? "no leader" : undefined}
                  />
                  <Meter name="CPU reserved" used={used.cpu} of={capacity.cpu} format={megahertz} />
                  <Meter name="Memory reserved" used={used.memory} of={capacity.memory} format={mebibytes} />
                </>
              )}
            </div>
            {allocations?.next && (
              <Notice tone="warn">
                The reserved capacity counts only the first {count(MAX_ALLOCATIONS)} allocations.
              </Notice>
            )}
            <Card title="Needs attention">
              <Attention concerns={concerns} nodes={nodes ?? []} />
            </Card>
            <Card title="Recently submitted" actions={<a href={page("jobs")}>All jobs</a>}>
              <JobTable
                jobs={[...jobs].sort((a, b) => b.SubmitTime - a.SubmitTime).slice(0, RECENT_JOBS)}
                deployments={deployments}
                empty={
                  <Empty title="No jobs yet">
                    {access.can("submit-job") ? (
                      <>
                        <a href={page("jobs/run")}>Run one from the editor</a>, which starts with an example.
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
      </Loaded>
    </>
  );
}
