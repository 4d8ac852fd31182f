// The list of nodes.

import { useMemo } from "preact/hooks";
import { useList } from "../api/query";
import type { NodeStub } from "../api/types";
import { Card, Empty, Header, QueryView, Search, Select, Status } from "../components/basics";
import { Table } from "../components/table";
import { compare, entries, includes, mebibytes, megahertz } from "../lib/format";
import { links, useParam } from "../lib/router";
import { capacityOf, nodeStatus } from "../lib/status";

/** All nodes with their resources, by name. */
export function useNodes() {
  const query = useList<NodeStub>("/v1/nodes?resources=true", { topics: ["Node"] });
  const data = useMemo(() => query.data && [...query.data].sort((a, b) => compare(a.Name, b.Name)), [query.data]);
  return { ...query, data };
}

export const nodeMatches = (node: NodeStub, search: string) =>
  includes(search, node.Name, node.ID, node.Address, node.Datacenter, node.NodePool, node.NodeClass);

export function Nodes() {
  const [search, setSearch] = useParam("search");
  const [status, setStatus] = useParam("status");
  const drivers = (node: NodeStub) =>
    entries(node.Drivers)
      .filter(([, driver]) => driver.Healthy)
      .map(([name]) => name)
      .join(", ");
  const view = (nodes: NodeStub[]) => (
    <Table
      rows={nodes.filter((node) => (!status || nodeStatus(node) === status) && nodeMatches(node, search))}
      rowKey={(node) => node.ID}
      empty={
        nodes.length ? (
          "No node matches"
        ) : (
          <Empty title="No nodes yet">
            Start an agent with <code>-client</code> and point it at a server.
          </Empty>
        )
      }
      columns={[
        [
          "Node",
          (node) => (
            <a class="name" href={links.node(node.ID)}>
              {node.Name}
            </a>
          ),
          "text",
        ],
        ["Status", (node) => <Status value={nodeStatus(node)} />],
        ["Address", (node) => node.Address, "mono desktop-only"],
        ["Datacenter", (node) => node.Datacenter, "desktop-only"],
        ["Pool", (node) => node.NodePool, "desktop-only"],
        [
          "Capacity",
          (node) => `${megahertz(capacityOf(node).cpu)}, ${mebibytes(capacityOf(node).memory)}`,
          "desktop-only",
        ],
        ["Drivers", drivers, "desktop-only text"],
      ]}
    />
  );
  return (
    <>
      <Header title="Nodes" />
      <div class="toolbar">
        <Search label="Search nodes" value={search} onChange={setSearch} />
        <Select
          label="Status"
          value={status}
          onChange={setStatus}
          options={[["", "Any status"], "ready", "ineligible", "draining", "initializing", "disconnected", "down"]}
        />
      </div>
      <Card>
        <QueryView query={useNodes()} subject="nodes">
          {view}
        </QueryView>
      </Card>
    </>
  );
}
