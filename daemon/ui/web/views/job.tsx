// A job's page: its header, its actions and its tabs.

import { type JobRef, get, jobApi, put, remove, statusOf } from "../api/client";
import { JOB_TOPICS, useQuery } from "../api/query";
import { useAccess } from "../api/session";
import type { Job, JobSummary, Submission } from "../api/types";
import { Action, namespaceFlag } from "../components/action";
import { Header, QueryView, Status, Tabs, Tag } from "../components/basics";
import { links, navigate, pageUrl } from "../lib/router";
import { jobStatus } from "../lib/status";
import { Children, DispatchAction, ForceAction, hasChildren } from "./job/children";
import { Dependencies, hasDependencies } from "./job/dependencies";
import { Deployments } from "./job/deployments";
import { JobAllocations, JobEvaluations, JobLogs, JobServices } from "./job/lists";
import { Summary } from "./job/summary";
import { Source, Versions } from "./job/versions";

const TABS = {
  allocations: "Allocations",
  logs: "Logs",
  deployments: "Deployments",
  versions: "Versions",
  evaluations: "Evaluations",
  services: "Services",
  dependencies: "Dependencies",
  definition: "Source",
};
export const JOB_TABS = Object.keys(TABS);

/** Registers a stopped job again, with the source that it was submitted with. */
async function start(job: Job): Promise<void> {
  const submission = await get<Submission>(jobApi(job, "/submission", { version: job.Version })).catch(
    (error: unknown) => {
      if (statusOf(error) !== 404) throw error;
    },
  );
  await put(jobApi(job), {
    Job: { ...job, Stop: false },
    Submission: submission,
    EnforceIndex: true,
    JobModifyIndex: job.JobModifyIndex,
  });
}

function Actions({ job }: { job: Job }) {
  const { can } = useAccess(job.Namespace);
  const flag = namespaceFlag(job.Namespace);
  const isTerminal = job.Stop || job.Status === "dead";
  const purge = async () => {
    await remove(jobApi(job, "", { purge: true }));
    navigate(pageUrl("jobs"));
  };
  return (
    <>
      {hasChildren(job) &&
        !job.Stop &&
        can("dispatch-job", "submit-job") &&
        (job.ParameterizedJob && !job.Dispatched ? <DispatchAction job={job} /> : <ForceAction job={job} />)}
      {can("submit-job") && (
        <>
          {job.Stop && (
            <Action label="Start" kind="primary" successMessage={`Started ${job.ID}`} run={() => start(job)} />
          )}
          {!job.ParentID && (
            <a class="button" href={pageUrl("jobs/run", { job: job.ID, namespace: job.Namespace })}>
              Edit
            </a>
          )}
          {!isTerminal && (
            <Action
              label="Stop"
              kind="danger"
              dialogTitle={`Stop ${job.ID}?`}
              successMessage={`Stopped ${job.ID}`}
              run={() => remove(jobApi(job))}
              cli={["job", "stop", flag, job.ID]}
            >
              <p>All its allocations are shut down. The job stays in the list and can be started again.</p>
            </Action>
          )}
          {isTerminal && (
            <Action
              label="Purge"
              kind="danger"
              dialogTitle={`Purge ${job.ID}?`}
              successMessage={`Purged ${job.ID}`}
              run={purge}
              cli={["job", "stop", "-purge", flag, job.ID]}
            >
              <p>The job and its version history are deleted. This cannot be undone.</p>
            </Action>
          )}
        </>
      )}
    </>
  );
}

function Tab({ job, tab, summary }: { job: Job; tab: string; summary: JobSummary | undefined }) {
  switch (tab) {
    case "allocations":
      return <JobAllocations job={job} />;
    case "logs":
      return <JobLogs job={job} />;
    case "deployments":
      return <Deployments job={job} />;
    case "versions":
      return <Versions job={job} />;
    case "evaluations":
      return <JobEvaluations job={job} />;
    case "services":
      return <JobServices job={job} />;
    case "dependencies":
      return <Dependencies job={job} />;
    case "definition":
      return <Source job={job} />;
    default:
      return (
        <Summary job={job} summary={summary}>
          {hasChildren(job) && <Children job={job} />}
        </Summary>
      );
  }
}

export function JobPage({ job: jobRef, tab }: { job: JobRef; tab: string }) {
  const watch = { topics: JOB_TOPICS, job: jobRef.ID };
  const query = useQuery<Job>(jobApi(jobRef), watch);
  const summary = useQuery<JobSummary>(jobApi(jobRef, "/summary"), watch).data;
  const { can } = useAccess(jobRef.Namespace);
  const job = query.data;
  const isShown = (job: Job, id: string) => {
    if (id === "dependencies") return hasDependencies(job);
    if (hasChildren(job)) return id === "versions" || id === "definition";
    return id === "logs" ? can("read-logs", "read-fs") : id !== "deployments" || !job.Type.endsWith("batch");
  };
  const breadcrumbs: [string, string][] = [["Jobs", pageUrl("jobs")]];
  if (job?.ParentID) breadcrumbs.push([job.ParentID, links.job({ ID: job.ParentID, Namespace: job.Namespace })]);
  return (
    <>
      <Header
        title={job && !job.ParentID ? job.Name : jobRef.ID}
        breadcrumbs={breadcrumbs}
        badges={
          job && (
            <>
              <Status value={jobStatus({ ...job, JobSummary: summary ?? null })} />
              {job.Namespace !== "default" && <Tag>{job.Namespace}</Tag>}
            </>
          )
        }
      >
        {job && <Actions job={job} />}
      </Header>
      <QueryView query={query} subject="this job">
        {(job) => (
          <>
            <Tabs
              current={JOB_TABS.includes(tab) ? tab : ""}
              tabs={[
                ["", "Overview"] as const,
                ...Object.entries(TABS).filter(([id]) => id === tab || isShown(job, id)),
              ].map(([id, label]) => [id, label, links.job(job, id)])}
            />
            <Tab job={job} tab={tab} summary={summary} />
          </>
        )}
      </QueryView>
    </>
  );
}
