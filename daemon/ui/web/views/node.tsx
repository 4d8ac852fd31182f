// A node's page: usage, allocations, drivers and attributes, with drain and eligibility.

import { put, encodeSegment, url } from "../api/client";
import { useList, useQuery } from "../api/query";
import { useAccess } from "../api/session";
import type { AllocationStub, HostStats, Node } from "../api/types";
import { Action, field } from "../components/action";
import { AllocationTable } from "../components/allocations";
import {
  Card,
  Checkbox,
  DescriptionList,
  Field,
  Header,
  QueryView,
  Meter,
  Notice,
  Select,
  Status,
  Time,
} from "../components/basics";
import { Properties, Table } from "../components/table";
import { SAMPLE_INTERVAL, UsageCharts } from "../components/usage";
import { bytes, duration, entries, epochMillis, mebibytes, megahertz, plural, printable, shortId } from "../lib/format";
import { pageUrl, useParam } from "../lib/router";
import { capacityOf, isLive, nodeStatus, reservedBy, total } from "../lib/status";

/** Deadlines of a drain in nanoseconds. The API takes 0 for none and a negative one for force. */
const DEADLINES = [
  [3600e9, "1 hour"],
  [600e9, "10 minutes"],
  [4 * 3600e9, "4 hours"],
  [24 * 3600e9, "1 day"],
  [0, "No deadline"],
  [-1, "Force: stop everything now"],
] as const;

function Actions({ node }: { node: Node }) {
  const send = (verb: string, body: object) => put(`/v1/node/${node.ID}/${verb}`, { NodeID: node.ID, ...body });
  const drain = (form: FormData) =>
    send("drain", { DrainSpec: { Deadline: Number(field(form, "deadline")), IgnoreSystemJobs: form.has("keep") } });
  if (node.Drain)
    return (
      <Action
        label="Cancel drain"
        successMessage="Cancelled the drain"
        run={() => send("drain", { DrainSpec: null, MarkEligible: true })}
      />
    );
  const isEligible = node.SchedulingEligibility === "eligible";
  return (
    <>
      <Action
        label={isEligible ? "Mark ineligible" : "Mark eligible"}
        successMessage={`${node.Name} ${isEligible ? "takes no new allocations" : "takes allocations again"}`}
        run={() => send("eligibility", { Eligibility: isEligible ? "ineligible" : "eligible" })}
      />
      <Action
        label="Drain"
        kind="danger"
        dialogTitle={`Drain ${node.Name}?`}
        successMessage={`Draining ${node.Name}`}
        run={drain}
        cli={["node", "drain", "-enable", shortId(node.ID)]}
      >
        <p>Its allocations move to other nodes, and it takes no new ones until it is marked eligible.</p>
        <Field label="Deadline" hint="Whatever still runs after this time is stopped.">
          <select name="deadline">
            {DEADLINES.map(([value, label]) => (
              <option key={value} value={value}>
                {label}
              </option>
            ))}
          </select>
        </Field>
        <Checkbox name="keep">Keep system jobs running</Checkbox>
      </Action>
    </>
  );
}

function Usage({ node, live }: { node: Node; live: AllocationStub[] }) {
  const { data: stats, error } = useQuery<HostStats>(
    node.Status === "ready" ? url("/v1/client/stats", { node_id: node.ID }) : null,
    { interval: SAMPLE_INTERVAL, uncached: true },
  );
  const [capacity, reserved] = [capacityOf(node), total(live.map(reservedBy))];
  return (
    <>
      <div class="stats">
        <Meter name="CPU reserved" used={reserved.cpu} capacity={capacity.cpu} format={megahertz} />
        <Meter name="Memory reserved" used={reserved.memory} capacity={capacity.memory} format={mebibytes} />
        {stats?.AllocDirStats && (
          <Meter name="Disk used" used={stats.AllocDirStats.Used} capacity={stats.AllocDirStats.Size} format={bytes} />
        )}
      </div>
      {node.Status === "ready" && (
        <Card title="Host usage" actions={stats && <span class="muted">up {duration(stats.Uptime)}</span>}>
          {error instanceof Error && <Notice tone="warn">The node does not report usage: {error.message}</Notice>}
          <UsageCharts
            response={stats}
            sample={stats && { cpu: stats.CPUTicksConsumed, memory: stats.Memory?.Used ?? 0 }}
            limit={{
              cpu: node.NodeResources?.Cpu.CpuShares ?? 0,
              memory: (node.NodeResources?.Memory.MemoryMB ?? 0) * 2 ** 20,
            }}
          />
        </Card>
      )}
    </>
  );
}

function Details({ node }: { node: Node }) {
  const allocations = useList<AllocationStub>(`/v1/node/${node.ID}/allocations`, {
    topics: ["Allocation"],
    node: node.ID,
  });
  const [filter, setFilter] = useParam("allocations", "live");
  const live = allocations.data?.filter(isLive) ?? [];
  const deadline = node.DrainStrategy?.ForceDeadline;
  return (
    <>
      {node.Drain && (
        <Notice tone="warn">
          This node is draining and has {plural(live.length, "allocation")} left.
          {epochMillis(deadline) > 0 && (
            <>
              {" "}
              The deadline is <Time value={deadline} />.
            </>
          )}
        </Notice>
      )}
      {["down", "disconnected"].includes(node.Status) && (
        <Notice tone="bad">This node has stopped sending heartbeats. {node.StatusDescription}</Notice>
      )}
      <Card>
        <DescriptionList
          items={{
            Address: <span class="mono">{node.HTTPAddr}</span>,
            Datacenter: node.Datacenter,
            Pool: node.NodePool,
            Class: node.NodeClass,
            Eligibility: node.SchedulingEligibility,
            ID: <span class="mono">{node.ID}</span>,
          }}
        />
      </Card>
      <Usage node={node} live={live} />
      <Card
        title="Allocations"
        actions={
          <Select
            label="Allocations to show"
            value={filter}
            onChange={setFilter}
            options={[
              ["live", "Live"],
              ["all", "All"],
            ]}
          />
        }
      >
        <QueryView query={allocations} subject="allocations">
          {(rows) => <AllocationTable allocations={filter === "all" ? rows : live} hide="node" />}
        </QueryView>
      </Card>
      <div class="columns">
        <Card title="Drivers">
          <Table
            rows={entries(node.Drivers)}
            rowKey={([name]) => name}
            empty="No drivers"
            columns={[
              ["Driver", ([name]) => name],
              [
                "Status",
                ([, driver]) => (
                  <>
                    <Status value={driver.Healthy ? "healthy" : driver.Detected ? "unhealthy" : "not detected"} />
                    {!driver.Healthy && <small class="detail">{driver.HealthDescription}</small>}
                  </>
                ),
                "text",
              ],
            ]}
          />
        </Card>
        <Card title="Events">
          <Table
            rows={[...(node.Events ?? [])].reverse()}
            rowKey={(_, index) => index}
            empty="No events"
            columns={[
              ["Time", (event) => <Time value={event.Timestamp} />],
              ["Message", (event) => printable(event.Message), "text"],
            ]}
          />
        </Card>
      </div>
      <Properties
        title="Host volumes"
        items={Object.fromEntries(
          entries(node.HostVolumes).map(([name, volume]) => [
            name,
            volume.Path + (volume.ReadOnly ? " (read-only)" : ""),
          ]),
        )}
      />
      <Properties title="Meta" items={node.Meta} />
      <Properties title="Attributes" items={node.Attributes} />
    </>
  );
}

export function NodePage({ id }: { id: string }) {
  const query = useQuery<Node>(`/v1/node/${encodeSegment(id)}`, { topics: ["Node"], key: id });
  const canWrite = useAccess().has("Node", "write");
  const node = query.data;
  return (
    <>
      <Header
        title={node?.Name ?? `Node ${shortId(id)}`}
        breadcrumbs={[["Nodes", pageUrl("clients")]]}
        badges={node && <Status value={nodeStatus(node)} />}
      >
        {node && canWrite && <Actions node={node} />}
      </Header>
      <QueryView query={query} subject="this node">
        {(node) => <Details node={node} />}
      </QueryView>
    </>
  );
}
