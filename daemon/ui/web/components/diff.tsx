// The difference between two versions of a job, and why a plan cannot place something.

import type { Dict, Diff, List, PlacementMetrics } from "../api/types";
import { entries, plural, printable } from "../lib/format";
import { Empty, Notice, type Parent, Tag } from "./basics";

const SIGNS: Record<string, string> = { Added: "+", Deleted: "−", Edited: "~" };

function Line({ type, depth, notes, children }: Parent & { type: string; depth: number; notes?: List<string> }) {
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
    .filter(([, number]) => number > 0)
    .map(([update, number]) => `${number} ${update}`);
  if (diff.Type === "None" && updates.length === 0 && !diff.TaskGroups) return null;
  const name = diff.Name ?? diff.ID ?? "";
  const blocks = (list: List<Diff>, of?: string) =>
    list?.map((block, at) => <Block key={at} diff={block} kind={of} depth={depth + 1} />);
  return (
    <>
      <Line type={diff.Type} depth={depth} notes={[...updates, ...(diff.Annotations ?? [])]}>
        <b>{kind ? `${kind} ${quoted(name)}` : printable(name)}</b>
      </Line>
      {diff.Fields?.filter((field) => field.Type !== "None").map((field, at) => (
        <Line key={at} type={field.Type} depth={depth + 1} notes={field.Annotations}>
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

/** Of a job or group that is new as a whole, only the outline is interesting: the rest repeats the source. */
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
  const each = (map: Dict<number>, sentence: (name: string, nodes: string) => string) =>
    entries(map).map(([name, number]) => sentence(name, plural(number, "node")));
  return [
    ...(metrics.NodesEvaluated === 0 ? ["No node is eligible in the job's datacenters and node pool."] : []),
    ...each(metrics.ClassFiltered, (name, nodes) => `Class ${name} excludes ${nodes}.`),
    ...each(metrics.ConstraintFiltered, (name, nodes) => `Constraint “${name}” excludes ${nodes}.`),
    ...each(metrics.DimensionExhausted, (name, nodes) => `Exhausted on ${nodes}: ${name}.`),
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
