// How allocations fill the nodes. Each bar is a node's capacity, and each part of it an allocation's reservation.

import { useMemo, useState } from "preact/hooks";
import { usePage } from "../api/query";
import type { AllocationStub, NodeStub } from "../api/types";
import { Card, Empty, Header, Loaded, Notice, Search, Select, Status } from "../components/basics";
import { usePaged } from "../components/table";
import { compare, count, groupBy, includes, mebibytes, megahertz, plural, printable } from "../lib/format";
import { links, useParam } from "../lib/router";
import {
  type Amount,
  MAX_ALLOCATIONS,
  capacityOf,
  liveAllocationsApi,
  nodeStatus,
  reservedBy,
  total,
} from "../lib/status";
import { nodeMatches, useNodes } from "./nodes";

const NODES_PER_PAGE = 60;
const MAX_LEGEND = 24;

const jobKey = (allocation: AllocationStub) => `${allocation.Namespace}/${allocation.JobID}`;

interface Focus {
  job: string;
  setJob: (job: string) => void;
  colorOf: (job: string) => string;
}

function Fill({
  node,
  allocations,
  kind,
  focus,
}: {
  node: NodeStub;
  allocations: AllocationStub[];
  kind: keyof Amount;
  focus: Focus;
}) {
  const capacity = Math.max(1, capacityOf(node)[kind]);
  const format = kind === "cpu" ? megahertz : mebibytes;
  const used = total(allocations.map(reservedBy))[kind];
  // The parts are a shortcut for the pointer. The node's page lists the same allocations for everybody.
  return (
    <div class="fill">
      <span class="muted">{kind === "cpu" ? "CPU" : "Memory"}</span>
      <div class="parts" aria-hidden="true">
        {allocations.map((allocation) => (
          <a
            key={allocation.ID}
            href={links.allocation(allocation.ID)}
            tabIndex={-1}
            title={`${allocation.Name}: ${format(reservedBy(allocation)[kind])}`}
            class={focus.job && focus.job !== jobKey(allocation) ? "dim" : undefined}
            style={{
              width: `${(100 * reservedBy(allocation)[kind]) / capacity}%`,
              background: focus.colorOf(jobKey(allocation)),
            }}
            onMouseEnter={() => focus.setJob(jobKey(allocation))}
            onMouseLeave={() => focus.setJob("")}
          />
        ))}
      </div>
      <span title={`${format(used)} of ${format(capacity)}`}>{Math.round((100 * used) / capacity)}%</span>
    </div>
  );
}

export function Topology() {
  const nodes = useNodes();
  const allocations = usePage<AllocationStub>(liveAllocationsApi, { topics: ["Allocation"] }).data;
  const [search, setSearch] = useParam("search");
  const [order, setOrder] = useParam("order", "name");
  const [job, setJob] = useState("");
  const byNode = useMemo(
    () =>
      groupBy(
        [...(allocations?.items ?? [])].sort((a, b) => compare(a.Name, b.Name)),
        (one) => one.NodeID,
      ),
    [allocations],
  );
  const listed = useMemo(() => {
    const fullness = (node: NodeStub) =>
      total((byNode.get(node.ID) ?? []).map(reservedBy)).memory / Math.max(1, capacityOf(node).memory);
    return (nodes.data ?? [])
      .filter((node) => nodeMatches(node, search) || byNode.get(node.ID)?.some((one) => includes(search, one.JobID)))
      .map((node) => ({ node, rank: order === "name" ? 0 : fullness(node) }))
      .sort((a, b) => compare(a.node.Datacenter, b.node.Datacenter) || b.rank - a.rank)
      .map(({ node }) => node);
  }, [nodes.data, byNode, search, order]);
  const { shown, pager } = usePaged(listed, NODES_PER_PAGE);
  const jobs = [
    ...groupBy(
      shown.flatMap((node) => byNode.get(node.ID) ?? []),
      jobKey,
    ),
  ].sort(([a], [b]) => compare(a, b));
  // Steps of the golden angle keep neighbouring jobs apart in hue.
  const hues = new Map(jobs.map(([key], at) => [key, (170 + at * 137.5) % 360]));
  const focus = { job, setJob, colorOf: (key: string) => `hsl(${hues.get(key) ?? 0} 48% 56%)` };

  const tile = (node: NodeStub) => {
    const own = byNode.get(node.ID) ?? [];
    return (
      <div key={node.ID} class="tile">
        <div class="row">
          <a class="name grow" href={links.node(node.ID)}>
            {node.Name}
          </a>
          {nodeStatus(node) !== "ready" && <Status is={nodeStatus(node)} />}
          <span class="muted">{plural(own.length, "allocation")}</span>
        </div>
        <Fill node={node} allocations={own} kind="cpu" focus={focus} />
        <Fill node={node} allocations={own} kind="memory" focus={focus} />
      </div>
    );
  };
  return (
    <>
      <Header title="Topology" />
      <div class="toolbar">
        <Search label="Search nodes or jobs" value={search} onChange={setSearch} />
        <Select
          label="Order"
          value={order}
          onChange={setOrder}
          options={[
            ["name", "By name"],
            ["memory", "Fullest first"],
          ]}
        />
      </div>
      {allocations?.next && <Notice tone="warn">Only the first {count(MAX_ALLOCATIONS)} allocations are shown.</Notice>}
      <Loaded query={nodes} what="nodes">
        {() => (
          <>
            <div class="legend">
              {jobs.slice(0, MAX_LEGEND).map(
                ([key, [first]]) =>
                  first && (
                    <a
                      key={key}
                      href={links.jobOf(first)}
                      onMouseEnter={() => setJob(key)}
                      onMouseLeave={() => setJob("")}
                      onFocus={() => setJob(key)}
                      onBlur={() => setJob("")}
                    >
                      <i style={{ background: focus.colorOf(key) }} />
                      {printable(first.JobID)}
                    </a>
                  ),
              )}
              {jobs.length > MAX_LEGEND && <span class="muted">and {count(jobs.length - MAX_LEGEND)} more</span>}
            </div>
            {shown.length === 0 && (
              <Card>
                <Empty title={search ? "No node matches" : "No nodes yet"} />
              </Card>
            )}
            {[...groupBy(shown, (node) => node.Datacenter)].map(([datacenter, some]) => (
              <Card key={datacenter} title={`Datacenter ${datacenter}`}>
                <div class="tiles">{some.map(tile)}</div>
              </Card>
            ))}
            {pager}
          </>
        )}
      </Loaded>
    </>
  );
}
