// The table of allocations that jobs, nodes and volumes share.

import type { AllocationStub } from "../api/types";
import { compare, printable, values } from "../lib/format";
import { links } from "../lib/router";
import { allocationStatus, isLive } from "../lib/status";
import { IdLink, Status, Tag, Time } from "./basics";
import { Table } from "./table";

export function AllocationBadges({ allocation }: { allocation: AllocationStub }) {
  const health = isLive(allocation) && allocation.DesiredStatus === "run" ? allocation.DeploymentStatus : null;
  return (
    <span class="badges">
      <Status value={allocationStatus(allocation)} />
      {typeof health?.Healthy === "boolean" && <Status value={health.Healthy ? "healthy" : "unhealthy"} />}
      {health?.Canary && <Tag>canary</Tag>}
    </span>
  );
}

/** The task event that best explains a state other than running. */
export function lastProblem(allocation: AllocationStub): string {
  const status = allocationStatus(allocation);
  if (status === "running" || status === "complete") return "";
  const events = values(allocation.TaskStates)
    .flatMap((task) => task.Events ?? [])
    .sort((a, b) => b.Time - a.Time);
  const cause = events.find((event) => /Failure|Failed|Terminated/.test(event.Type));
  return printable(
    (status === "stopping" ? allocation.DesiredDescription : (cause ?? events[0])?.DisplayMessage) ??
      allocation.ClientDescription,
  );
}

/** Live allocations come first, by name; the others follow, newest first. */
function compareAllocations(a: AllocationStub, b: AllocationStub): number {
  return (
    Number(isLive(b)) - Number(isLive(a)) || (isLive(a) ? compare(a.Name, b.Name) : 0) || b.CreateIndex - a.CreateIndex
  );
}

export function AllocationTable({
  allocations,
  hide,
  empty = "No allocations",
}: {
  allocations: AllocationStub[];
  hide?: "job" | "node";
  empty?: string;
}) {
  return (
    <Table
      rows={[...allocations].sort(compareAllocations)}
      rowKey={(row) => row.ID}
      empty={empty}
      columns={[
        ["Allocation", (row) => <IdLink id={row.ID} href={links.allocation(row.ID)} />],
        hide !== "job" && ["Job", (row) => <a href={links.jobOf(row)}>{row.JobID}</a>, "text"],
        [
          "Group",
          (row) => row.TaskGroup + (/\[\d+\]$/.exec(row.Name)?.[0] ?? ""),
          hide === "job" ? "" : "desktop-only",
        ],
        [
          "Status",
          (row) => (
            <>
              <AllocationBadges allocation={row} />
              <small class="detail">{lastProblem(row)}</small>
            </>
          ),
          "text",
        ],
        hide !== "node" && ["Node", (row) => <a href={links.node(row.NodeID)}>{row.NodeName}</a>, "desktop-only"],
        ["Version", (row) => row.JobVersion, "desktop-only"],
        ["Created", (row) => <Time value={row.CreateTime} />, "desktop-only"],
      ]}
    />
  );
}
