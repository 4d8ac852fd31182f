// An allocation's page: its header, its actions and its tabs.

import { put, encodeSegment, url } from "../api/client";
import { useQuery } from "../api/query";
import { useAccess } from "../api/session";
import type { Allocation, Task } from "../api/types";
import { Action, namespaceFlag } from "../components/action";
import { AllocationBadges } from "../components/allocations";
import { Header, QueryView, Select, Tabs } from "../components/basics";
import { LogView } from "../components/logs";
import { shortId } from "../lib/format";
import { links, pageUrl, useParam } from "../lib/router";
import { isLive } from "../lib/status";
import { Exec } from "./allocation/exec";
import { Files } from "./allocation/files";
import { Summary } from "./allocation/summary";

const TABS = ["logs", "fs", "exec"];

function Actions({ allocation: { ID: id, Namespace: namespace, ClientStatus } }: { allocation: Allocation }) {
  const cli = (verb: string) => ["alloc", verb, namespaceFlag(namespace), shortId(id)];
  return (
    <>
      <Action
        label="Restart"
        disabled={ClientStatus !== "running"}
        dialogTitle={`Restart allocation ${shortId(id)}?`}
        successMessage="Restarted its tasks"
        cli={cli("restart")}
        run={() => put(url(`/v1/client/allocation/${id}/restart`, { namespace }))}
      >
        <p>Its running tasks are restarted on the same node.</p>
      </Action>
      <Action
        label="Stop"
        kind="danger"
        dialogTitle={`Stop allocation ${shortId(id)}?`}
        successMessage="Stopping the allocation"
        cli={cli("stop")}
        run={() => put(url(`/v1/allocation/${id}/stop`, { namespace }))}
      >
        <p>It is shut down, and the scheduler places a replacement.</p>
      </Action>
    </>
  );
}

function Logs({ allocation, tasks, initialTask }: { allocation: Allocation; tasks: Task[]; initialTask: string }) {
  const [task, setTask] = useParam("task", initialTask);
  const [type, setType] = useParam("type", "stdout");
  return (
    <LogView key={`${task} ${type}`} sources={[{ allocation: allocation.ID, task, type, label: task }]}>
      {tasks.length > 1 && (
        <Select label="Task" value={task} onChange={setTask} options={tasks.map((candidate) => candidate.Name)} />
      )}
      <Select label="Stream" value={type} onChange={setType} options={["stdout", "stderr"]} />
    </LogView>
  );
}

/** `path` is `TAB/…`, or `TASK/TAB/…` as in Nomad's links to a task. */
export function AllocationPage({ id, path }: { id: string; path: string[] }) {
  const query = useQuery<Allocation>(`/v1/allocation/${encodeSegment(id)}`, { topics: ["Allocation"], key: id });
  const allocation = query.data;
  const { can } = useAccess(allocation?.Namespace);
  const [pathTask = "", tab = "", ...rest] = TABS.includes(path[0] ?? "") ? ["", ...path] : path;
  const tasks = allocation?.Job?.TaskGroups?.find((group) => group.Name === allocation.TaskGroup)?.Tasks ?? [];
  const task = pathTask || ((tasks.find((candidate) => !candidate.Lifecycle) ?? tasks[0])?.Name ?? "");
  const tabs = [
    ["", "Overview", true],
    ["logs", "Logs", can("read-logs", "read-fs")],
    ["fs", "Files", can("read-fs")],
    ["exec", "Terminal", can("alloc-exec")],
  ] as const;
  const breadcrumbs: [string, string][] = [["Jobs", pageUrl("jobs")]];
  if (allocation) breadcrumbs.push([allocation.JobID, links.jobOf(allocation)]);
  return (
    <>
      <Header
        title={`Allocation ${shortId(id)}`}
        breadcrumbs={breadcrumbs}
        badges={allocation && <AllocationBadges allocation={allocation} />}
      >
        {allocation && isLive(allocation) && can("alloc-lifecycle") && <Actions allocation={allocation} />}
      </Header>
      <QueryView query={query} subject="this allocation">
        {(allocation) => (
          <>
            <Tabs
              current={tab}
              tabs={tabs
                .filter(([, , isShown]) => isShown)
                .map(([name, label]) => [name, label, links.allocation(id, name)])}
            />
            {tab === "logs" && <Logs allocation={allocation} tasks={tasks} initialTask={task} />}
            {tab === "fs" && <Files id={id} path={[pathTask, ...rest].filter(Boolean)} />}
            {tab === "exec" && <Exec allocation={allocation} tasks={tasks} initialTask={task} />}
            {!TABS.includes(tab) && <Summary allocation={allocation} tasks={tasks} />}
          </>
        )}
      </QueryView>
    </>
  );
}
