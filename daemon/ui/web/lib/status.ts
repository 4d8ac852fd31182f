// What the states of jobs, allocations and nodes mean for an operator.

import { url } from "../api/client";
import type { AllocationStub, Deployment, GroupSummary, JobStub, NodeStub } from "../api/types";
import { sum, values } from "./format";

export type Tone = "good" | "busy" | "warn" | "bad" | "neutral";

const STATUSES_BY_TONE: Record<Tone, string> = {
  good: "running ready alive healthy passing success successful met schedulable leader",
  busy: "pending starting initializing deploying scheduled canary",
  warn: "blocked paused warning draining ineligible suspect unknown disconnected waiting degraded restarting stopping unplaced",
  bad: "failed failure lost down unhealthy critical unschedulable unavailable expired",
  neutral: "",
};
const TONES = new Map(
  Object.entries(STATUSES_BY_TONE).flatMap(([tone, statuses]) =>
    statuses.split(" ").map((status) => [status, tone as Tone] as const),
  ),
);

export const toneOf = (status: string): Tone => (status ? TONES.get(status) : undefined) ?? "neutral";

/** A job's status in one word. The API reports `dead` for stopped, complete and failed jobs alike. */
export function jobStatus(job: Pick<JobStub, "Stop" | "Status" | "Type" | "JobSummary">): string {
  if (job.Stop) return "stopped";
  const groups = values(job.JobSummary?.Summary);
  if (job.Status === "dead") {
    const failedGroups = groups.filter((group) => group.Failed + group.Lost > 0);
    if (!job.Type.endsWith("batch")) return failedGroups.length > 0 ? "failed" : "dead";
    // The summary does not show whether a failed allocation's replacement succeeded.
    return failedGroups.length === 0
      ? "complete"
      : failedGroups.some((group) => group.Complete === 0)
        ? "failed"
        : "finished";
  }
  const has = (key: keyof GroupSummary) => groups.some((group) => group[key] > 0);
  if (job.Status !== "running") return job.Status;
  if (has("Running")) return has("Queued") ? "degraded" : "running";
  // The API also calls a job running whose allocations only wait, start or restart.
  return has("Queued")
    ? "pending"
    : has("Starting")
      ? "starting"
      : has("Failed") || has("Unknown")
        ? "degraded"
        : "running";
}

export const isLive = (allocation: AllocationStub) =>
  ["pending", "running", "unknown"].includes(allocation.ClientStatus);

export function allocationStatus(allocation: AllocationStub): string {
  if (isLive(allocation) && allocation.DesiredStatus !== "run") return "stopping";
  const isRestarting = values(allocation.TaskStates).some((task) => task.State === "pending" && task.Restarts > 0);
  return isLive(allocation) && isRestarting ? "restarting" : allocation.ClientStatus;
}

export function nodeStatus(node: NodeStub): string {
  if (node.Status !== "ready") return node.Status;
  return node.Drain ? "draining" : node.SchedulingEligibility === "eligible" ? "ready" : "ineligible";
}

export const isActive = (deployment: Deployment) => !["successful", "failed", "cancelled"].includes(deployment.Status);

export const unpromotedGroups = (deployment: Deployment) =>
  values(deployment.TaskGroups).filter((group) => group.DesiredCanaries > 0 && !group.Promoted);

/** Whether all canaries are healthy and only an operator can advance the deployment. */
export function awaitsPromotion(deployment: Deployment): boolean {
  const groups = unpromotedGroups(deployment);
  return (
    deployment.Status === "running" &&
    groups.some((group) => !group.AutoPromote) &&
    groups.every((group) => group.HealthyAllocs >= group.DesiredCanaries)
  );
}

export const activeDeploymentsApi = (namespace: string) =>
  url("/v1/deployments", { namespace, filter: 'Status == "running" or Status == "paused"' });

export interface Resources {
  cpu: number;
  memory: number;
}

export const total = (amounts: Resources[]): Resources => ({
  cpu: sum(amounts, (amount) => amount.cpu),
  memory: sum(amounts, (amount) => amount.memory),
});

export const reservedBy = (allocation: AllocationStub) =>
  total(
    values(allocation.AllocatedResources?.Tasks).map((task) => ({
      cpu: task.Cpu.CpuShares,
      memory: task.Memory.MemoryMB,
    })),
  );

/** A node's allocatable resources. */
export const capacityOf = ({ NodeResources: resources, ReservedResources: reserved }: NodeStub): Resources => ({
  cpu: (resources?.Cpu.CpuShares ?? 0) - (reserved?.Cpu.CpuShares ?? 0),
  memory: (resources?.Memory.MemoryMB ?? 0) - (reserved?.Memory.MemoryMB ?? 0),
});

/** The maximum number of allocations that the overview and the topology read. */
export const MAX_ALLOCATIONS = 50_000;

export const liveAllocationsApi = url("/v1/allocations", {
  namespace: "*",
  resources: true,
  task_states: false,
  per_page: MAX_ALLOCATIONS,
  filter: 'ClientStatus == "running" or ClientStatus == "pending"',
});
