// How allocations fill the nodes. Each bar is a node's capacity, and each part of it an allocation's reservation.

import { useMemo, useState } from "preact/hooks";
import { usePage } from "../api/query";
import type { AllocationStub, NodeStub } from "../api/types";
import { Card, Empty, Header, QueryView, Notice, Search, Select, Status } from "../components/basics";
import { usePaged } from "../components/table";
import { compare, count, groupBy, includes, mebibytes, megahertz, plural, printable } from "../lib/format";
import { links, useParam } from "../lib/router";
import {
  type Resources,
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

interface Highlight {
  job: string;
  setJob: (job: string) => void;
  colorOf: (job: string) => string;
}

function ReservationBar({
  node,
  allocations,
  kind,
  highlight,
}: {
  node: NodeStub;
  allocations: AllocationStub[];
  kind: keyof Resources;
  highlight: Highlight;
}) {
  const capacity = Math.max(1, capacityOf(node)[kind]);
  const format = kind === "cpu" ? megahertz : mebibytes;
  const used = total(allocations.map(reservedBy))[kind];
  // The segments are a mouse shortcut. Keyboard and screen reader users find the same allocations on the node's page.
  return (
    <div class="reservation">
      <span class="muted">{kind === "cpu" ? "CPU" : "Memory"}</span>
      <div class="segments" aria-hidden="true">
        {allocations.map((allocation) => (
          <a
            key={allocation.ID}
            href={links.allocation(allocation.ID)}
            tabIndex={-1}
            title={`${allocation.Name}: ${format(reservedBy(allocation)[kind])}`}
            class={highlight.job && highlight.job !== jobKey(allocation) ? "dim" : undefined}
            style={{
              width: `${(100 * reservedBy(allocation)[kind]) / capacity}%`,
              background: highlight.colorOf(jobKey(allocation)),
            }}
            onMouseEnter={() => highlight.setJob(jobKey(allocation))}
            onMouseLeave={() => highlight.setJob("")}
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
        (allocation) => allocation.NodeID,
      ),
    [allocations],
  );
  const matchingNodes = useMemo(() => {
    const memoryUtilization = (node: NodeStub) =>
      total((byNode.get(node.ID) ?? []).map(reservedBy)).memory / Math.max(1, capacityOf(node).memory);
    return (nodes.data ?? [])
      .filter(
        (node) =>
          nodeMatches(node, search) || byNode.get(node.ID)?.some((allocation) => includes(search, allocation.JobID)),
      )
      .map((node) => ({ node, rank: order === "name" ? 0 : memoryUtilization(node) }))
      .sort((a, b) => compare(a.node.Datacenter, b.node.Datacenter) || b.rank - a.rank)
      .map(({ node }) => node);
  }, [nodes.data, byNode, search, order]);
  const { pageItems, pager } = usePaged(matchingNodes, NODES_PER_PAGE);
  const jobs = [
    ...groupBy(
      pageItems.flatMap((node) => byNode.get(node.ID) ?? []),
      jobKey,
    ),
  ].sort(([a], [b]) => compare(a, b));
  // Steps of the golden angle keep neighbouring jobs apart in hue.
  const hues = new Map(jobs.map(([key], index) => [key, (170 + index * 137.5) % 360]));
  const highlight = { job, setJob, colorOf: (key: string) => `hsl(${hues.get(key) ?? 0} 48% 56%)` };

  const tile = (node: NodeStub) => {
    const nodeAllocations = byNode.get(node.ID) ?? [];
    return (
      <div key={node.ID} class="tile">
        <div class="row">
          <a class="name grow" href={links.node(node.ID)}>
            {node.Name}
          </a>
          {nodeStatus(node) !== "ready" && <Status value={nodeStatus(node)} />}
          <span class="muted">{plural(nodeAllocations.length, "allocation")}</span>
        </div>
        <ReservationBar node={node} allocations={nodeAllocations} kind="cpu" highlight={highlight} />
        <ReservationBar node={node} allocations={nodeAllocations} kind="memory" highlight={highlight} />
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
      <QueryView query={nodes} subject="nodes">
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
                      <i style={{ background: highlight.colorOf(key) }} />
                      {printable(first.JobID)}
                    </a>
                  ),
              )}
              {jobs.length > MAX_LEGEND && <span class="muted">and {count(jobs.length - MAX_LEGEND)} more</span>}
            </div>
            {pageItems.length === 0 && (
              <Card>
                <Empty title={search ? "No node matches" : "No nodes yet"} />
              </Card>
            )}
            {[...groupBy(pageItems, (node) => node.Datacenter)].map(([datacenter, datacenterNodes]) => (
              <Card key={datacenter} title={`Datacenter ${datacenter}`}>
                <div class="tiles">{datacenterNodes.map(tile)}</div>
              </Card>
            ))}
            {pager}
          </>
        )}
      </QueryView>
    </>
  );
}
