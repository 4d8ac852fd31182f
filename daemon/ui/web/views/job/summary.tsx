// A job's overview: what is wrong, the running deployment, its groups and its allocations.

import { jobApi, put } from "../../api/client";
import { useQuery } from "../../api/query";
import { useAccess } from "../../api/session";
import type { Deployment, Group, Job, JobSummary } from "../../api/types";
import { Action, field, namespaceFlag } from "../../components/action";
import { AllocationTable } from "../../components/allocations";
import {
  Card,
  ExternalLink,
  DescriptionList,
  Field,
  QueryView,
  Notice,
  type WithChildren,
  Time,
} from "../../components/basics";
import { Properties, Table } from "../../components/table";
import { Explanations, useExplanations } from "../../components/explanations";
import { mebibytes, megahertz, printable, sum, values } from "../../lib/format";
import { links } from "../../lib/router";
import { isActive, isLive } from "../../lib/status";
import { AllocationBar } from "../jobs";
import { hasChildren } from "./children";
import { DeploymentCard } from "./deployments";
import { useAllocations } from "./lists";

function ScaleAction({ job, group }: { job: Job; group: Group }) {
  const scale = (form: FormData) =>
    put(jobApi(job, "/scale"), {
      Count: Number(field(form, "count")),
      Target: { Group: group.Name },
      Message: "Scaled in the web UI",
    });
  return (
    <Action
      label="Scale"
      dialogTitle={`Scale ${group.Name}`}
      successMessage={`Scaled ${group.Name}`}
      run={scale}
      cli={["job", "scale", namespaceFlag(job.Namespace), job.ID, group.Name, "COUNT"]}
    >
      <Field
        label="Count"
        hint={
          group.Scaling
            ? `The scaling policy allows ${group.Scaling.Min} to ${group.Scaling.Max}.`
            : "A lower count stops allocations."
        }
      >
        <input
          name="count"
          type="number"
          required
          min={group.Scaling?.Min ?? 0}
          max={group.Scaling?.Max}
          defaultValue={String(group.Count)}
        />
      </Field>
    </Action>
  );
}

function Groups({ job, summary }: { job: Job; summary: JobSummary | undefined }) {
  const canScale =
    useAccess(job.Namespace).can("scale-job", "submit-job") &&
    !job.Stop &&
    !job.Type.startsWith("sys") &&
    !hasChildren(job) &&
    !job.ParentID;
  const reserved = (group: Group) => {
    const totalOf = (key: "CPU" | "Cores" | "MemoryMB") => sum(group.Tasks ?? [], (task) => task.Resources?.[key] ?? 0);
    return [
      totalOf("Cores") && `${totalOf("Cores")} cores`,
      totalOf("CPU") && megahertz(totalOf("CPU")),
      mebibytes(totalOf("MemoryMB")),
    ]
      .filter(Boolean)
      .join(", ");
  };
  const progress = (group: Group) => (
    <AllocationBar groups={[summary?.Summary?.[group.Name] ?? []].flat()} isBatch={job.Type.endsWith("batch")} />
  );
  return (
    <Card title="Groups">
      <Table
        rows={job.TaskGroups ?? []}
        rowKey={(group) => group.Name}
        empty="No groups"
        columns={[
          ["Group", (group) => <strong>{printable(group.Name)}</strong>, "text"],
          ["Count", (group) => (job.Type.startsWith("sys") ? "per node" : group.Count)],
          !hasChildren(job) && ["Allocations", progress, "desktop-only"],
          [
            "Tasks",
            (group) => group.Tasks?.map((task) => `${task.Name} (${task.Driver})`).join(", "),
            "desktop-only text",
          ],
          ["Each reserves", reserved, "desktop-only"],
          canScale && ["", (group) => <ScaleAction job={job} group={group} />, "end"],
        ]}
      />
    </Card>
  );
}

function Allocations({ job }: { job: Job }) {
  return (
    <Card title="Allocations" actions={<a href={links.job(job, "allocations")}>All allocations</a>}>
      <QueryView query={useAllocations(job)} subject="allocations">
        {(rows) => {
          const current = rows.filter(
            (allocation) => isLive(allocation) || (allocation.DesiredStatus === "run" && !allocation.NextAllocation),
          );
          return (
            <AllocationTable
              allocations={current}
              hide="job"
              empty={job.Stop ? "The job is stopped" : "No allocations are placed"}
            />
          );
        }}
      </QueryView>
    </Card>
  );
}

/** The children replace the list of allocations, for a job that launches others. */
export function Summary({ job, summary, children }: WithChildren & { job: Job; summary: JobSummary | undefined }) {
  const explanations = useExplanations(job.Stop || hasChildren(job) ? null : job);
  const deployment = useQuery<Deployment | null>(jobApi(job, "/deployment"), {
    topics: ["Deployment", "Allocation", "Job"],
    job: job.ID,
  }).data;
  const isDeploying =
    deployment && (isActive(deployment) || (deployment.Status === "failed" && deployment.JobVersion === job.Version));
  const needsAttention =
    values(summary?.Summary).some((group) => group.Queued > 0) || !isDeploying || deployment.Status !== "running";
  const schedule = job.Periodic && [job.Periodic.Spec, ...(job.Periodic.Specs ?? [])].filter(Boolean).join("; ");
  return (
    <>
      {explanations && explanations.length > 0 && (
        <Notice tone={needsAttention ? "warn" : "neutral"}>
          <Explanations explanations={explanations} />
        </Notice>
      )}
      {isDeploying && <DeploymentCard deployment={deployment} />}
      <Card>
        {job.UI && (
          <div class="about">
            {job.UI.Description && <p class="lines">{printable(job.UI.Description)}</p>}
            <div class="row">
              {job.UI.Links?.map((link, index) => (
                <ExternalLink key={index} href={link.URL ?? link.Url}>
                  {printable(link.Label)}
                </ExternalLink>
              ))}
            </div>
          </div>
        )}
        <DescriptionList
          items={{
            ID: job.ID !== job.Name && job.ID,
            Type: job.Type,
            Schedule: schedule && (
              <>
                <code>{schedule}</code> {job.Periodic?.TimeZone || "UTC"}
                {!job.Periodic?.Enabled && " (disabled)"}
              </>
            ),
            Version: job.Version,
            Priority: job.Priority,
            Datacenters: job.Datacenters?.join(", "),
            "Node pool": job.NodePool,
            Submitted: <Time value={job.SubmitTime} />,
          }}
        />
      </Card>
      <Groups job={job} summary={summary} />
      {children || <Allocations job={job} />}
      <Properties title="Meta" items={job.Meta} />
    </>
  );
}
