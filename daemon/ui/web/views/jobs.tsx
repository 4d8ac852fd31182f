// The list of jobs. The agent filters and paginates it, so its cost does not grow with the cluster.

import type { ComponentChildren } from "preact";
import { containsFilter, filterLiteral, url } from "../api/client";
import { JOB_TOPICS, useList, usePage } from "../api/query";
import { useAccess } from "../api/session";
import type { Deployment, GroupSummary, JobStub } from "../api/types";
import { Bar, Card, Empty, Header, QueryView, Placeholder, Search, Select, Status, Time } from "../components/basics";
import { NamespaceSelect, PAGE_SIZE, Table, TokenPager } from "../components/table";
import { count, printable, sum, values } from "../lib/format";
import { links, pageUrl, useParam } from "../lib/router";
import { activeDeploymentsApi, awaitsPromotion, jobStatus } from "../lib/status";

/** Running allocations against desired ones. Past failures count only for batch jobs, where they are the result. */
export function AllocationBar({ groups, isBatch }: { groups: GroupSummary[]; isBatch: boolean }) {
  const totalOf = (key: keyof GroupSummary) => sum(groups, (group) => group[key] || 0);
  const [running, starting, queued] = [totalOf("Running"), totalOf("Starting"), totalOf("Queued") + totalOf("Unknown")];
  const [complete, failed] = isBatch ? [totalOf("Complete"), totalOf("Failed") + totalOf("Lost")] : [0, 0];
  const numbers = Object.entries({ running, starting, waiting: queued, complete, failed }).filter(
    ([, number]) => number > 0,
  );
  const text = numbers.map(([name, number]) => `${count(number)} ${name}`).join(", ");
  if (!text) return <Placeholder />;
  return (
    <div class="allocation-bar">
      <Bar
        parts={[
          ["good", running],
          ["busy", starting],
          ["warn", queued],
          ["neutral", complete],
          ["bad", failed],
        ]}
        label={text}
      />
      <span class="muted" aria-hidden="true">
        {text}
      </span>
    </div>
  );
}

const isParent = (job: JobStub) => !job.ParentID && (job.Periodic || job.ParameterizedJob);

function Progress({ job }: { job: JobStub }) {
  const children = job.JobSummary?.Children;
  if (!isParent(job))
    return <AllocationBar groups={values(job.JobSummary?.Summary)} isBatch={job.Type.endsWith("batch")} />;
  return (
    <span class="muted">
      {count((children?.Running ?? 0) + (children?.Pending ?? 0))} active, {count(children?.Dead ?? 0)} finished
    </span>
  );
}

export function JobTable({
  jobs,
  deployments = [],
  empty,
}: {
  jobs: JobStub[];
  deployments?: Deployment[];
  empty: ComponentChildren;
}) {
  const status = (job: JobStub) => {
    const deployment = deployments.find(
      (candidate) => candidate.JobID === job.ID && candidate.Namespace === job.Namespace,
    );
    const baseStatus = jobStatus(job);
    if (!deployment || baseStatus !== "running") return <Status value={baseStatus} />;
    return awaitsPromotion(deployment) ? (
      <Status value="needs promotion" tone="busy" />
    ) : (
      <Status value={deployment.Status === "paused" ? "paused" : "deploying"} />
    );
  };
  return (
    <Table
      rows={jobs}
      rowKey={(job) => `${job.Namespace}/${job.ID}`}
      empty={empty}
      columns={[
        [
          "Job",
          (job) => (
            <a class="name" href={links.job(job)}>
              {printable(job.ParentID ? job.ID : job.Name)}
            </a>
          ),
          "text",
        ],
        jobs.some((job) => job.Namespace !== "default") && ["Namespace", (job) => job.Namespace, "desktop-only"],
        ["Status", status],
        ["Type", (job) => (isParent(job) ? (job.Periodic ? "periodic" : "parameterized") : job.Type), "desktop-only"],
        ["Allocations", (job) => <Progress job={job} />, "desktop-only"],
        ["Submitted", (job) => <Time value={job.SubmitTime} />, "desktop-only"],
      ]}
    />
  );
}

export function Jobs() {
  const [namespace, setNamespace] = useParam("namespace", "*");
  const [search, setSearch] = useParam("search");
  const [status, setStatus] = useParam("status");
  const [type, setType] = useParam("type");
  const [token] = useParam("page");
  const text = search.trim();
  const filter = [
    'ParentID == ""',
    text && `(${containsFilter("Name", text)} or ${containsFilter("ID", text)})`,
    status && (status === "stopped" ? "Stop == true" : `Status == ${filterLiteral(status)} and Stop == false`),
    type && `Type == ${filterLiteral(type)}`,
  ]
    .filter(Boolean)
    .join(" and ");
  const jobs = usePage<JobStub>(url("/v1/jobs", { namespace, filter, per_page: PAGE_SIZE, next_token: token }), {
    topics: JOB_TOPICS,
  });
  const deployments = useList<Deployment>(activeDeploymentsApi(namespace), { topics: ["Deployment", "Allocation"] });
  const canSubmit = useAccess(namespace).can("submit-job");
  const empty =
    text || status || type ? (
      <Empty title="No job matches">
        <a href={pageUrl("jobs")}>Clear the filters</a>
      </Empty>
    ) : (
      <Empty title="No jobs yet">
        {canSubmit && (
          <>
            <a href={pageUrl("jobs/run")}>Run one from the editor</a>, or with <code>nomadctl job run FILE</code>.
          </>
        )}
      </Empty>
    );
  return (
    <>
      <Header title="Jobs">
        {canSubmit && (
          <a class="button primary" href={pageUrl("jobs/run", { namespace: namespace === "*" ? null : namespace })}>
            Run a job
          </a>
        )}
      </Header>
      <div class="toolbar">
        <Search label="Search jobs" value={search} onChange={setSearch} />
        <NamespaceSelect value={namespace} onChange={setNamespace} />
        <Select
          label="Status"
          value={status}
          onChange={setStatus}
          options={[["", "Any status"], "running", "pending", ["dead", "finished"], "stopped"]}
        />
        <Select
          label="Type"
          value={type}
          onChange={setType}
          options={[["", "Any type"], "service", "batch", "system", "sysbatch"]}
        />
      </div>
      <Card>
        <QueryView query={jobs} subject="jobs">
          {({ items, next }) => (
            <>
              <JobTable jobs={items} deployments={deployments.data} empty={empty} />
              <TokenPager next={next} />
            </>
          )}
        </QueryView>
      </Card>
    </>
  );
}
