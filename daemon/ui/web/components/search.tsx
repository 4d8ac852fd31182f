// Quick search by keyboard: pages, names, and ID prefixes.

import { useEffect, useState } from "preact/hooks";
import { put } from "../api/client";
import { useLiveQuery } from "../api/query";
import type { Dict, List } from "../api/types";
import { entries, includes, printable } from "../lib/format";
import { links, navigate, pageUrl } from "../lib/router";
import { Dialog } from "./action";
import { ErrorNotice } from "./basics";

interface Result {
  kind: string;
  name: string;
  href: string;
  note?: string;
}

const MAX_PER_KIND = 6;

function nameMatchResult(context: string, name: string, scope: string[]): Result | undefined {
  const [namespace = "default", id = name] = scope;
  const job = { ID: id, Namespace: namespace };
  const note = namespace === "default" ? "" : namespace;
  switch (context) {
    case "jobs":
      return { kind: "Job", name, href: links.job(job), note };
    case "nodes":
      return { kind: "Node", name, href: links.node(scope.at(-1) ?? name) };
    case "services":
      return { kind: "Service", name, href: links.job(job, "services"), note: `in ${id}` };
    case "tasks":
      return { kind: "Task", name, href: links.job(job), note: `in ${id}` };
    case "vars":
      return { kind: "Variable", name, href: links.variable(id, namespace), note };
    case "volumes":
      return { kind: "Volume", name, href: links.volume("csi", id, namespace), note };
    case "host_volumes":
      return { kind: "Volume", name, href: links.volume("host", id, namespace), note };
    case "plugins":
      return { kind: "Plugin", name, href: links.plugin(name) };
    default:
      return undefined;
  }
}

function idMatchResult(context: string, id: string): Result | undefined {
  switch (context) {
    case "allocs":
      return { kind: "Allocation", name: id, href: links.allocation(id) };
    case "nodes":
      return { kind: "Node", name: id, href: links.node(id) };
    case "evals":
      return { kind: "Evaluation", name: id, href: links.evaluation(id) };
    case "deployment":
      return { kind: "Deployment", name: id, href: pageUrl(`deployments/${id}`) };
    default:
      return undefined;
  }
}

async function search(text: string, signal: AbortSignal): Promise<Result[]> {
  const [names, ids] = await Promise.all([
    put<{ Matches: Dict<List<{ ID: string; Scope: List<string> }>> }>(
      "/v1/search/fuzzy?namespace=*",
      { Text: text, Context: "all" },
      signal,
    ),
    /^[0-9a-f][0-9a-f-]{3,35}$/.test(text)
      ? put<{ Matches: Dict<List<string>> }>("/v1/search?namespace=*", { Prefix: text, Context: "all" }, signal)
      : undefined,
  ]);
  const results = [
    ...entries(ids?.Matches).flatMap(([context, found]) =>
      (found ?? []).slice(0, MAX_PER_KIND).map((id) => idMatchResult(context, id)),
    ),
    ...entries(names.Matches).flatMap(([context, found]) =>
      (found ?? []).slice(0, MAX_PER_KIND).map((match) => nameMatchResult(context, match.ID, match.Scope ?? [])),
    ),
  ].filter((result) => result !== undefined);
  return results.sort((a, b) => Number(b.kind === "Job") - Number(a.kind === "Job"));
}

export function QuickSearch({ pages, onClose }: { pages: Result[]; onClose: () => void }) {
  const [text, setText] = useState("");
  const [requestedIndex, setSelected] = useState(0);
  const trimmed = text.trim();
  const found = useLiveQuery(trimmed.length < 2 ? null : `search ${trimmed}`, (signal) => search(trimmed, signal), {
    keepPrevious: true,
    uncached: true,
  });
  const commands = [...pages, { kind: "Page", name: "Run a job", href: pageUrl("jobs/run") }];
  const results = [...commands.filter((command) => includes(trimmed, command.name)), ...(found.data ?? [])];
  const selected = Math.min(requestedIndex, results.length - 1);
  useEffect(() => document.getElementById(`result-${selected}`)?.scrollIntoView({ block: "nearest" }), [selected]);

  const open = (result: Result | undefined) => {
    if (!result) return;
    onClose();
    navigate(result.href);
  };
  const onKey = (event: KeyboardEvent) => {
    const step = { ArrowDown: 1, ArrowUp: results.length - 1 }[event.key];
    if (step !== undefined) setSelected((selected + step) % Math.max(1, results.length));
    else if (event.key === "Enter") open(results[selected]);
    else return;
    event.preventDefault();
  };
  return (
    <Dialog class="quick-search" aria-label="Quick search" onClose={onClose}>
      <input
        role="combobox"
        aria-label="Search the cluster"
        aria-expanded
        aria-controls="results"
        aria-activedescendant={selected < 0 ? undefined : `result-${selected}`}
        placeholder="Search jobs, nodes, variables, or an ID"
        maxLength={200}
        value={text}
        onKeyDown={onKey}
        onInput={(event) => {
          setText(event.currentTarget.value);
          setSelected(0);
        }}
      />
      <ul id="results" role="listbox" aria-label="Results">
        {results.map((result, index) => (
          <li
            key={index}
            id={`result-${index}`}
            role="option"
            aria-selected={index === selected}
            onClick={() => open(result)}
          >
            <span class="grow">
              {printable(result.name)} <span class="muted">{result.note}</span>
            </span>
            <span class="muted">{result.kind}</span>
          </li>
        ))}
      </ul>
      {results.length === 0 && found.error === undefined && <p class="muted">Nothing matches.</p>}
      <ErrorNotice error={found.error} />
    </Dialog>
  );
}
