// The connection to the cluster: one event stream for the whole page, and a check for a leader.

import { Store, sleep } from "../lib/store";
import { get, leaderless, textChunks, request, statusOf, token, url } from "./client";

/** The object that an event refers to. Views read the new state from the API, so payloads are not kept. */
export interface Change {
  topic: string;
  key: string;
  job: string;
  node: string;
}

/** `polling` means that the token may not read the event stream. */
export const connection = new Store<"connecting" | "live" | "polling" | "lost">("connecting");

interface StreamLine {
  Events?: { Topic: string; Key: string; Payload: Record<string, { JobID?: string; NodeID?: string } | undefined> }[];
}

/** The agent sends a heartbeat every ten seconds. */
const IDLE_TIMEOUT = 25_000;
const POLL_INTERVAL = 5000;
const LEADER_POLL_INTERVAL = 3000;

type Listener = (changes: Change[] | "all") => void;
const listeners = new Set<Listener>();

export function onChange(listener: Listener): () => void {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

function notifyListeners(changes: Change[] | "all"): void {
  for (const listener of listeners) listener(changes);
}

/** Makes every view refetch its data. */
export const refreshAll = () => notifyListeners("all");

function changesOf(line: string): Change[] {
  return ((JSON.parse(line) as StreamLine).Events ?? []).map(({ Topic: topic, Key: key, Payload: payload }) => ({
    topic,
    key,
    job: topic === "Job" ? key : (payload[topic]?.JobID ?? ""),
    node: topic === "Node" ? key : (payload[topic]?.NodeID ?? ""),
  }));
}

async function readStream(signal: AbortSignal): Promise<void> {
  const attempt = new AbortController();
  const abort = () => attempt.abort();
  signal.addEventListener("abort", abort);
  let watchdog = setTimeout(abort, IDLE_TIMEOUT);
  try {
    // An index beyond the log skips the backlog. Whatever happened before this point is covered by the refresh.
    const path = url("/v1/event/stream", { namespace: "*", index: Number.MAX_SAFE_INTEGER });
    const response = await request(path, { signal: attempt.signal });
    connection.set("live");
    refreshAll();
    let rest = "";
    for await (const chunk of textChunks(response)) {
      clearTimeout(watchdog);
      watchdog = setTimeout(abort, IDLE_TIMEOUT);
      const lines = chunk.split("\n");
      lines[0] = rest + (lines[0] ?? "");
      rest = lines.pop() ?? "";
      notifyListeners(lines.filter(Boolean).flatMap(changesOf));
    }
  } finally {
    clearTimeout(watchdog);
    signal.removeEventListener("abort", abort);
  }
}

async function followEvents(signal: AbortSignal): Promise<void> {
  for (let failures = 0; !signal.aborted;) {
    const started = Date.now();
    const status = await readStream(signal).then(() => undefined, statusOf);
    if (signal.aborted) return;
    if (status === 403) {
      connection.set("polling");
      refreshAll();
      await sleep(POLL_INTERVAL, signal);
      continue;
    }
    connection.set(status === 0 ? "lost" : "connecting");
    failures = Date.now() - started > POLL_INTERVAL ? 0 : failures + 1;
    await sleep(Math.min(100 * 2 ** failures, 2000) * (0.75 + Math.random() / 2), signal);
  }
}

async function pollLeader(signal: AbortSignal): Promise<void> {
  while (!signal.aborted) {
    try {
      leaderless.set(!(await get<string>("/v1/status/leader?stale=true", signal)));
    } catch (error) {
      if (statusOf(error)) leaderless.set(/leader|no (known )?servers/i.test(String(error)));
    }
    await sleep(LEADER_POLL_INTERVAL, signal);
  }
}

/** Stays connected while the tab is visible. Browsers allow six connections to a host, which hidden tabs must not use up. */
export function connect(): void {
  let session = new AbortController();
  const restart = () => {
    session.abort();
    if (document.hidden) return;
    session = new AbortController();
    void followEvents(session.signal);
    void pollLeader(session.signal);
  };
  document.addEventListener("visibilitychange", restart);
  token.subscribe(restart);
  leaderless.subscribe(refreshAll);
  restart();
}
