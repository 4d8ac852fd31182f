// The difference between two versions of a job, and a plan's placement failures.

import type { Dict, Diff, List, PlacementMetrics } from "../api/types";
import { entries, plural, printable } from "../lib/format";
import { Empty, Notice, type WithChildren, Tag } from "./basics";

const SIGNS: Record<string, string> = { Added: "+", Deleted: "−", Edited: "~" };

function Line({ type, depth, notes, children }: WithChildren & { type: string; depth: number; notes?: List<string> }) {
  return (
    <div class={`diff-line ${type.toLowerCase()}`}>
      <span class="sign">{SIGNS[type]}</span>
      <span style={{ paddingLeft: `${depth * 2}ch` }}>
        {children}
        {notes?.map((note) => (
          <Tag key={note}>{note}</Tag>
        ))}
      </span>
    </div>
  );
}

const quoted = (text: string) => `"${printable(text)}"`;

function Block({ diff, kind, depth }: { diff: Diff; kind?: string; depth: number }) {
  const updates = entries(diff.Updates)
    .filter(([, amount]) => amount > 0)
    .map(([update, amount]) => `${amount} ${update}`);
  if (diff.Type === "None" && updates.length === 0 && !diff.TaskGroups) return null;
  const name = diff.Name ?? diff.ID ?? "";
  const blocks = (list: List<Diff>, blockKind?: string) =>
    list?.map((block, index) => <Block key={index} diff={block} kind={blockKind} depth={depth + 1} />);
  return (
    <>
      <Line type={diff.Type} depth={depth} notes={[...updates, ...(diff.Annotations ?? [])]}>
        <b>{kind ? `${kind} ${quoted(name)}` : printable(name)}</b>
      </Line>
      {diff.Fields?.filter((field) => field.Type !== "None").map((field, index) => (
        <Line key={index} type={field.Type} depth={depth + 1} notes={field.Annotations}>
          {printable(field.Name)}:{" "}
          {field.Type === "Edited" ? (
            <>
              <del>{quoted(field.Old)}</del> → <ins>{quoted(field.New)}</ins>
            </>
          ) : (
            quoted(field.Type === "Added" ? field.New : field.Old)
          )}
        </Line>
      ))}
      {blocks(diff.Objects)}
      {blocks(diff.TaskGroups, "group")}
      {blocks(diff.Tasks, "task")}
    </>
  );
}

/** Drops the fields of a newly added job, group or task, since they only repeat the source. */
function outline(diff: Diff): Diff {
  const isNew = diff.Type === "Added";
  return {
    ...diff,
    ...(isNew && { Fields: null, Objects: null }),
    TaskGroups: diff.TaskGroups?.map(outline),
    Tasks: diff.Tasks?.map(outline),
  };
}

export function DiffView({ diff, brief }: { diff: Diff | null | undefined; brief?: boolean }) {
  if (!diff) return <Empty title="No changes" />;
  return (
    <div class="diff">
      <Block diff={brief ? outline(diff) : diff} kind="job" depth={0} />
    </div>
  );
}

function reasons(metrics: PlacementMetrics): string[] {
  const describe = (map: Dict<number>, format: (name: string, nodes: string) => string) =>
    entries(map).map(([name, amount]) => format(name, plural(amount, "node")));
  return [
    ...(metrics.NodesEvaluated === 0 ? ["No node is eligible in the job's datacenters and node pool."] : []),
    ...describe(metrics.ClassFiltered, (name, nodes) => `Class ${name} excludes ${nodes}.`),
    ...describe(metrics.ConstraintFiltered, (name, nodes) => `Constraint “${name}” excludes ${nodes}.`),
    ...describe(metrics.DimensionExhausted, (name, nodes) => `Exhausted on ${nodes}: ${name}.`),
  ];
}

export function PlacementFailures({ groups }: { groups: Dict<PlacementMetrics> }) {
  return (
    <>
      {entries(groups).map(([group, metrics]) => (
        <Notice key={group} tone="warn">
          <strong>
            {plural(metrics.CoalescedFailures + 1, "allocation")} of group {group} cannot be placed
          </strong>
          <ul>
            {reasons(metrics).map((reason) => (
              <li key={reason}>{reason}</li>
            ))}
          </ul>
        </Notice>
      ))}
    </>
  );
}
