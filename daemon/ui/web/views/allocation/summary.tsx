// An allocation's overview: ports, checks, and each task with its usage and events.

import { put, url } from "../../api/client";
import { useQuery } from "../../api/query";
import { useAccess } from "../../api/session";
import type { Allocation, CheckResult, Dict, Task, Usage } from "../../api/types";
import { Action, field, namespaceFlag } from "../../components/action";
import { lastProblem } from "../../components/allocations";
import { Card, ExternalLink, DescriptionList, Field, IdLink, Notice, Status, Tag, Time } from "../../components/basics";
import { Table } from "../../components/table";
import { SAMPLE_INTERVAL, UsageCharts } from "../../components/usage";
import { hostPort, epochMillis, printable, shortId, values } from "../../lib/format";
import { links } from "../../lib/router";
import { allocationStatus, isLive, toneOf } from "../../lib/status";

const SIGNALS = ["SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM", "SIGKILL", "SIGUSR1", "SIGUSR2"];

function TaskActions({
  allocation: { ID: id, Namespace: namespace },
  task,
  isRunning,
}: {
  allocation: Allocation;
  task: Task;
  isRunning: boolean;
}) {
  const { can } = useAccess(namespace);
  const send = (verb: string, body: object) => put(url(`/v1/client/allocation/${id}/${verb}`, { namespace }), body);
  const cli = (verb: string, ...flags: string[]) => [
    "alloc",
    verb,
    namespaceFlag(namespace),
    ...flags,
    shortId(id),
    task.Name,
  ];
  return (
    <>
      {can("read-logs", "read-fs") && (
        <a class="button" href={links.allocation(id, "logs", { task: task.Name })}>
          Logs
        </a>
      )}
      {isRunning &&
        can("alloc-exec") &&
        task.Actions?.map(({ Name }) => (
          <a key={Name} class="button" href={links.allocation(id, "exec", { task: task.Name, action: Name })}>
            {Name}…
          </a>
        ))}
      {isRunning && can("alloc-lifecycle") && (
        <>
          <Action
            label="Signal"
            dialogTitle={`Send a signal to ${task.Name}`}
            successMessage="Sent the signal"
            cli={cli("signal", "-s=SIGNAL")}
            run={(form) => send("signal", { Task: task.Name, Signal: field(form, "signal") })}
          >
            <Field label="Signal">
              <input name="signal" list="signals" required defaultValue="SIGHUP" />
            </Field>
            <datalist id="signals">
              {SIGNALS.map((signal) => (
                <option key={signal} value={signal} />
              ))}
            </datalist>
          </Action>
          <Action
            label="Restart task"
            dialogTitle={`Restart ${task.Name}?`}
            successMessage={`Restarted ${task.Name}`}
            cli={cli("restart")}
            run={() => send("restart", { TaskName: task.Name })}
          >
            <p>The other tasks of the allocation keep running.</p>
          </Action>
        </>
      )}
    </>
  );
}

function TaskCard({ allocation, task, usage }: { allocation: Allocation; task: Task; usage: Usage | undefined }) {
  const state = allocation.TaskStates?.[task.Name];
  const reserved = allocation.AllocatedResources?.Tasks?.[task.Name];
  const isRunning = state?.State === "running" && isLive(allocation);
  const image = task.Config?.image;
  const title = (
    <>
      {printable(task.Name)}
      <Status value={state?.Failed ? "failed" : (state?.State ?? "pending")} />
      {task.Lifecycle && (
        <Tag>
          {task.Lifecycle.Hook}
          {task.Lifecycle.Sidecar && " sidecar"}
        </Tag>
      )}
    </>
  );
  return (
    <Card title={title} actions={<TaskActions allocation={allocation} task={task} isRunning={isRunning} />}>
      <DescriptionList
        items={{
          Driver: task.Driver,
          Image: typeof image === "string" && image,
          Started: epochMillis(state?.StartedAt) > 0 && <Time value={state?.StartedAt} />,
          Restarts: state?.Restarts,
        }}
      />
      {isRunning && (
        <UsageCharts
          response={usage}
          limit={{ cpu: reserved?.Cpu.CpuShares ?? 0, memory: (reserved?.Memory.MemoryMB ?? 0) * 2 ** 20 }}
          sample={
            usage && {
              cpu: usage.CpuStats?.TotalTicks ?? 0,
              memory: usage.MemoryStats?.RSS || (usage.MemoryStats?.Usage ?? 0),
            }
          }
        />
      )}
      <Table
        rows={[...(state?.Events ?? [])].reverse()}
        rowKey={(_, index) => index}
        empty="No events yet"
        columns={[
          ["Time", (event) => <Time value={event.Time} />, "narrow"],
          [
            "Event",
            (event) =>
              event.FailsTask || /Fail/.test(event.Type) ? <Status value={event.Type} tone="bad" /> : event.Type,
            "narrow",
          ],
          ["Message", (event) => printable(event.DisplayMessage), "text"],
        ]}
      />
    </Card>
  );
}

export function Summary({ allocation, tasks }: { allocation: Allocation; tasks: Task[] }) {
  const clientApi = (endpoint: string) =>
    allocation.ClientStatus === "running" ? `/v1/client/allocation/${allocation.ID}/${endpoint}` : null;
  const stats = useQuery<{ Tasks: Dict<{ ResourceUsage: Usage }> }>(clientApi("stats"), {
    interval: SAMPLE_INTERVAL,
    uncached: true,
  });
  const checks = values(useQuery<Dict<CheckResult>>(clientApi("checks"), { topics: ["Service"], interval: 2000 }).data);
  const ports = allocation.AllocatedResources?.Shared?.Ports ?? [];
  const allocationLink = (id: string) => id && <IdLink id={id} href={links.allocation(id)} />;
  const problem = lastProblem(allocation);
  return (
    <>
      {problem && <Notice tone={toneOf(allocationStatus(allocation))}>{problem}</Notice>}
      {stats.error instanceof Error && (
        <Notice tone="warn">The node does not report usage: {stats.error.message}</Notice>
      )}
      <Card>
        <DescriptionList
          items={{
            Name: printable(allocation.Name),
            Node: <a href={links.node(allocation.NodeID)}>{allocation.NodeName}</a>,
            "Job version": allocation.JobVersion,
            Created: <Time value={allocation.CreateTime} />,
            "Stopped because": allocation.DesiredStatus !== "run" && allocation.DesiredDescription,
            Replaces: allocationLink(allocation.PreviousAllocation),
            "Replaced by": allocationLink(allocation.NextAllocation),
            ID: <span class="mono">{allocation.ID}</span>,
          }}
        />
      </Card>
      <div class="columns">
        {ports.length > 0 && (
          <Card title="Ports">
            <Table
              rows={ports}
              rowKey={(port) => port.Label}
              empty=""
              columns={[
                ["Label", (port) => port.Label],
                [
                  "Address",
                  ({ HostIP, Value }) => (
                    <span class="mono">
                      <ExternalLink href={`http://${hostPort(HostIP, Value)}`}>{hostPort(HostIP, Value)}</ExternalLink>
                    </span>
                  ),
                ],
                ports.some((port) => port.To > 0) && ["Mapped to", (port) => (port.To > 0 ? port.To : "")],
              ]}
            />
          </Card>
        )}
        {checks.length > 0 && (
          <Card title="Checks">
            <Table
              rows={checks}
              rowKey={(check) => check.ID}
              empty=""
              columns={[
                [
                  "Check",
                  (check) => (
                    <>
                      {printable(check.Check)}
                      <small class="detail">{check.Service}</small>
                    </>
                  ),
                  "text",
                ],
                [
                  "Status",
                  (check) => (
                    <>
                      <Status value={check.Status} />
                      <small class="detail">{printable(check.Output.slice(0, 300))}</small>
                    </>
                  ),
                  "text",
                ],
              ]}
            />
          </Card>
        )}
      </div>
      {tasks.map((task) => (
        <TaskCard
          key={task.Name}
          allocation={allocation}
          task={task}
          usage={stats.data?.Tasks?.[task.Name]?.ResourceUsage}
        />
      ))}
    </>
  );
}
