// The tabs of a job that list what belongs to it, and its merged log.

import { jobApi } from "../../api/client";
import { useList } from "../../api/query";
import type { AllocationStub, Evaluation, Job, ServiceInstance } from "../../api/types";
import { AllocationTable } from "../../components/allocations";
import { Card, Empty, QueryView, Notice, Search, Select } from "../../components/basics";
import { LogView } from "../../components/logs";
import { entries, includes, epochMillis, shortId } from "../../lib/format";
import { useParam } from "../../lib/router";
import { isLive } from "../../lib/status";
import { EvaluationTable } from "../evaluations";
import { InstanceTable, SERVICE_WATCH } from "../services";

const MAX_LOG_SOURCES = 40;

export const useAllocations = (job: Job) =>
  useList<AllocationStub>(jobApi(job, "/allocations"), { topics: ["Allocation"], job: job.ID });

export function JobAllocations({ job }: { job: Job }) {
  const [search, setSearch] = useParam("search");
  const [status, setStatus] = useParam("status");
  const matchesFilters = (allocation: AllocationStub) =>
    (!status || allocation.ClientStatus === status) &&
    includes(search, allocation.ID, allocation.Name, allocation.NodeName);
  return (
    <>
      <div class="toolbar">
        <Search label="Search allocations" value={search} onChange={setSearch} />
        <Select
          label="Status"
          value={status}
          onChange={setStatus}
          options={[["", "Any status"], "running", "pending", "complete", "failed", "lost", "unknown"]}
        />
      </div>
      <Card>
        <QueryView query={useAllocations(job)} subject="allocations">
          {(rows) => <AllocationTable allocations={rows.filter(matchesFilters)} hide="job" />}
        </QueryView>
      </Card>
    </>
  );
}

export function JobEvaluations({ job }: { job: Job }) {
  const query = useList<Evaluation>(jobApi(job, "/evaluations"), { topics: ["Evaluation"], job: job.ID });
  return (
    <Card>
      <QueryView query={query} subject="evaluations">
        {(rows) => <EvaluationTable evaluations={[...rows].sort((a, b) => b.CreateIndex - a.CreateIndex)} />}
      </QueryView>
    </Card>
  );
}

export function JobServices({ job }: { job: Job }) {
  const query = useList<ServiceInstance>(jobApi(job, "/services", { provider: "all" }), SERVICE_WATCH);
  return (
    <Card>
      <QueryView query={query} subject="services">
        {(rows) => <InstanceTable instances={rows} show="service" />}
      </QueryView>
    </Card>
  );
}

export function JobLogs({ job }: { job: Job }) {
  const [task, setTask] = useParam("task");
  const [type, setType] = useParam("type", "both");
  const names = [...new Set(job.TaskGroups?.flatMap((group) => group.Tasks?.map((candidate) => candidate.Name) ?? []))];
  const view = (rows: AllocationStub[]) => {
    // Allocations that have not been replaced, so that the final output of a failed or finished one is included.
    const current = rows.filter(
      (candidate) =>
        isLive(candidate) || (!candidate.NextAllocation && (job.Stop || candidate.DesiredStatus === "run")),
    );
    const sources = current
      .sort((a, b) => b.CreateIndex - a.CreateIndex || a.ID.localeCompare(b.ID))
      .flatMap((allocation) =>
        entries(allocation.TaskStates)
          .filter(([name, state]) => (!task || name === task) && epochMillis(state.StartedAt) > 0)
          .flatMap(([name]) =>
            (type === "both" ? ["stdout", "stderr"] : [type]).map((stream) => ({
              allocation: allocation.ID,
              task: name,
              type: stream,
              label: [shortId(allocation.ID), names.length > 1 && name, type === "both" && stream.slice(3)]
                .filter(Boolean)
                .join(" "),
            })),
          ),
      );
    if (rows.length === 0)
      return (
        <Card>
          <Empty title="No allocation has run yet" />
        </Card>
      );
    return (
      <>
        {sources.length > MAX_LOG_SOURCES && (
          <Notice tone="neutral">
            This follows the newest {MAX_LOG_SOURCES} of {sources.length} logs. Choose a task or a stream to narrow them
            down.
          </Notice>
        )}
        <LogView key={`${task} ${type}`} sources={sources.slice(0, MAX_LOG_SOURCES)} labelled>
          {names.length > 1 && (
            <Select label="Task" value={task} onChange={setTask} options={[["", "All tasks"], ...names]} />
          )}
          <Select
            label="Stream"
            value={type}
            onChange={setType}
            options={[["both", "Both streams"], "stdout", "stderr"]}
          />
        </LogView>
      </>
    );
  };
  return (
    <QueryView query={useAllocations(job)} subject="allocations">
      {view}
    </QueryView>
  );
}
