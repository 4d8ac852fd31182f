// What a job and its groups wait for, and what those wait for in turn, as a graph.

import { get, jobApi, statusOf } from "../../api/client";
import { JOB_TOPICS, useLiveQuery } from "../../api/query";
import type { DependencyStatus, Job, List } from "../../api/types";
import { Card, QueryView, Status } from "../../components/basics";
import { Table } from "../../components/table";
import { groupBy, printable } from "../../lib/format";
import { links } from "../../lib/router";
import { toneOf } from "../../lib/status";

interface Vertex {
  key: string;
  job: string;
  group: string;
}
interface Edge {
  from: Vertex;
  to: Vertex;
  status: DependencyStatus;
}

const MAX_JOBS = 40;
const [WIDTH, HEIGHT, GAP_X, GAP_Y] = [170, 50, 110, 22];

export const hasDependencies = (job: Job) => [job, ...(job.TaskGroups ?? [])].some((owner) => owner.DependsOn?.length);

const vertex = (job: string, group = ""): Vertex => ({ key: JSON.stringify([job, group]), job, group });
const nameOf = ({ job, group }: Vertex) => printable(group ? `${job} › ${group}` : job);

async function loadEdges(root: Job, signal: AbortSignal): Promise<Edge[]> {
  const edges: Edge[] = [];
  // A set visits what is added while it is iterated.
  const jobs = new Set([root.ID]);
  for (const job of jobs) {
    const statuses = await get<List<DependencyStatus>>(
      jobApi({ ID: job, Namespace: root.Namespace }, "/dependencies"),
      signal,
    ).catch((error: unknown) => {
      // A job may depend on one that has not been submitted yet.
      if (job === root.ID || statusOf(error) !== 404) throw error;
    });
    for (const status of statuses ?? []) {
      // Other jobs are one vertex each, whichever of their groups waits.
      if (status.IsGroup && job !== root.ID) continue;
      const from = status.IsGroup ? vertex(job, status.Name) : vertex(status.Name);
      edges.push({ from, to: vertex(job, job === root.ID ? status.Group : ""), status });
      if (!status.IsGroup && jobs.size < MAX_JOBS) jobs.add(status.Name);
    }
  }
  return edges;
}

/** Puts each vertex in a column to the right of everything that it waits for. */
function layOut(edges: Edge[]): Map<string, Vertex & { x: number; y: number }> {
  const incoming = groupBy(edges, (edge) => edge.to.key);
  const depths = new Map<string, number>();
  const depthOf = (key: string): number => {
    if (!depths.has(key)) {
      // The provisional depth ends the recursion in a cycle.
      depths.set(key, 0);
      depths.set(key, Math.max(0, ...(incoming.get(key) ?? []).map((edge) => depthOf(edge.from.key) + 1)));
    }
    return depths.get(key) ?? 0;
  };
  const vertices = [...new Map(edges.flatMap((edge) => [edge.from, edge.to]).map((node) => [node.key, node])).values()];
  const columns = [...groupBy(vertices, (node) => String(depthOf(node.key))).values()];
  const tallest = Math.max(...columns.map((column) => column.length));
  return new Map(
    columns.flatMap((column) =>
      column.map(
        (node, row) =>
          [
            node.key,
            {
              ...node,
              x: depthOf(node.key) * (WIDTH + GAP_X),
              y: (row + (tallest - column.length) / 2) * (HEIGHT + GAP_Y),
            },
          ] as const,
      ),
    ),
  );
}

function Graph({ edges, root }: { edges: Edge[]; root: Job }) {
  const positions = layOut(edges);
  const vertices = [...positions.values()];
  const size = {
    width: Math.max(...vertices.map((node) => node.x)) + WIDTH,
    height: Math.max(...vertices.map((node) => node.y)) + HEIGHT,
  };
  const arrow = ({ from, to, status }: Edge, index: number) => {
    const [start, end] = [positions.get(from.key), positions.get(to.key)];
    if (!start || !end) return null;
    const [x1, y1, x2, y2] = [start.x + WIDTH, start.y + HEIGHT / 2, end.x - 2, end.y + HEIGHT / 2];
    const curve = (x: number, y: number, toX: number, toY: number) =>
      `C${(x + toX) / 2} ${y} ${(x + toX) / 2} ${toY} ${toX} ${toY}`;
    // An edge that skips columns passes above them.
    const skipsColumns = end.x - start.x > WIDTH + GAP_X;
    const path = skipsColumns
      ? `${curve(x1, y1, x1 + GAP_X, -GAP_Y)}H${x2 - GAP_X}${curve(x2 - GAP_X, -GAP_Y, x2, y2)}`
      : curve(x1, y1, x2, y2);
    return (
      <g key={index} class={toneOf(status.State)}>
        <path d={`M${x1} ${y1}${path}m-6 -4l6 4l-6 4`} />
        <text x={(x1 + x2) / 2} y={(skipsColumns ? -GAP_Y : (y1 + y2) / 2) + 4}>
          {status.Condition}
        </text>
      </g>
    );
  };
  return (
    <div class="scroll body" tabIndex={0}>
      <div class="graph" style={size}>
        <svg {...size} aria-hidden="true">
          {edges.map(arrow)}
        </svg>
        {vertices.map((node) => (
          <a
            key={node.key}
            class={node.job === root.ID ? "vertex root" : "vertex"}
            href={links.job({ ID: node.job, Namespace: root.Namespace })}
            style={{ left: node.x, top: node.y, width: WIDTH, height: HEIGHT }}
          >
            <strong>{printable(node.group || node.job)}</strong>
            <small>{node.group ? `group of ${printable(node.job)}` : "job"}</small>
          </a>
        ))}
      </div>
    </div>
  );
}

export function Dependencies({ job }: { job: Job }) {
  const query = useLiveQuery(jobApi(job, "/dependencies"), (signal) => loadEdges(job, signal), { topics: JOB_TOPICS });
  return (
    <QueryView query={query} subject="dependencies">
      {(edges) => (
        <>
          {edges.length > 0 && (
            <Card>
              <Graph edges={edges} root={job} />
            </Card>
          )}
          <Card>
            <Table
              rows={edges}
              rowKey={(_, index) => index}
              empty="This job has no depends_on blocks"
              columns={[
                ["Dependent", (edge) => nameOf(edge.to), "text"],
                ["Waits for", (edge) => `${nameOf(edge.from)} to be ${edge.status.Condition}`, "text"],
                [
                  "State",
                  ({ status }) => (
                    <>
                      <Status value={status.State} />
                      <small class="detail">{printable(status.Description)}</small>
                    </>
                  ),
                  "text",
                ],
              ]}
            />
          </Card>
        </>
      )}
    </QueryView>
  );
}
