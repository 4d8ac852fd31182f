// Hooks that read from the API and refetch when the event stream reports a change.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { type Page, get, getPage, statusOf, token } from "./client";
import { type Change, onChange } from "./events";

/** When to refetch. Events must match every condition that is given. */
export interface Watch {
  topics?: string[];
  /** Events of this job and its children. */
  job?: string;
  node?: string;
  key?: string;
  /** The polling interval in milliseconds, for data that has no events. */
  interval?: number;
  /** Shows the previous response while a changed request loads, so that a filtered list does not flicker. */
  keepPrevious?: boolean;
  /** Keeps a response that is secret, or misleading when stale, out of the cache. */
  uncached?: boolean;
}

export interface Query<T> {
  data?: T;
  error?: unknown;
  /** Whether the object was shown and has been deleted since. */
  deleted?: boolean;
}

/** The minimum delay between event-triggered reads. After a slow read, the delay is twice its duration. */
const MIN_REFETCH_DELAY = 50;
const RETRY_INTERVAL = 3000;
/** Garbage collection sends no events. */
const DEFAULT_INTERVAL = 60_000;
const CACHE_ENTRIES = 40;

/** Recent responses, which make going back to a view instant. */
const cache = new Map<string, unknown>();
token.subscribe(() => cache.clear());

function addToCache(key: string, data: unknown): void {
  cache.delete(key);
  cache.set(key, data);
  const [oldest] = cache.keys();
  if (cache.size > CACHE_ENTRIES && oldest !== undefined) cache.delete(oldest);
}

function matches({ topics, job, node, key }: Watch, change: Change): boolean {
  return (
    topics !== undefined &&
    topics.includes(change.topic) &&
    (job === undefined || change.job === job || change.job.startsWith(`${job}/`)) &&
    (node === undefined || change.node === node) &&
    (key === undefined || change.key === key)
  );
}

/** Keeps the result of `load` current. `key` identifies the request; null means that there is nothing to read. */
export function useLiveQuery<T>(key: string | null, load: (signal: AbortSignal) => Promise<T>, watch: Watch): Query<T> {
  const [state, setState] = useState<Query<T> & { key?: string }>({});
  const latest = useRef({ load, watch });
  latest.current = { load, watch };

  useLayoutEffect(() => {
    if (key === null) return;
    const abort = new AbortController();
    let data = cache.get(key) as T | undefined;
    let hasLoaded = false;
    let busy = false;
    let outdated = false;
    let timer = 0;

    const read = async () => {
      clearTimeout(timer);
      outdated = busy;
      if (busy) return;
      busy = true;
      const started = performance.now();
      let interval = latest.current.watch.interval ?? DEFAULT_INTERVAL;
      let error: unknown;
      try {
        data = await latest.current.load(abort.signal);
        hasLoaded = true;
      } catch (caught) {
        error = caught;
        // The last data stays on screen during an outage, but not after a 4xx such as forbidden or not found.
        const status = statusOf(error) ?? 0;
        if (status >= 400 && status < 500) data = undefined;
        else interval = Math.min(interval, RETRY_INTERVAL);
      }
      if (abort.signal.aborted) return;
      if (data === undefined) cache.delete(key);
      else if (!latest.current.watch.uncached) addToCache(key, data);
      setState({ key, data, error, deleted: hasLoaded && statusOf(error) === 404 });
      const delay = Math.min(Math.max(MIN_REFETCH_DELAY, error ? 0 : 2 * (performance.now() - started)), 10_000);
      timer = setTimeout(() => {
        busy = false;
        if (outdated) void read();
        // A hidden tab refetches when it is shown, since the event stream then reconnects.
        else timer = setTimeout(() => document.hidden || void read(), interval);
      }, delay);
    };
    const invalidate = () => {
      if (busy) outdated = true;
      else void read();
    };

    void read();
    const unsubscribe = onChange((changes) => {
      if (changes === "all" || changes.some((change) => matches(latest.current.watch, change))) invalidate();
    });
    return () => {
      abort.abort();
      clearTimeout(timer);
      unsubscribe();
    };
  }, [key]);

  if (key === null) return {};
  if (state.key === key) return state;
  return { data: (cache.get(key) as T | undefined) ?? (watch.keepPrevious ? state.data : undefined) };
}

export const useQuery = <T>(path: string | null, watch: Watch = {}) =>
  useLiveQuery(path, (signal) => get<T>(path ?? "", signal), watch);

export const useList = <T>(path: string | null, watch: Watch = {}) =>
  useLiveQuery(path && `list ${path}`, async (signal) => (await get<T[] | null>(path ?? "", signal)) ?? [], watch);

export const usePage = <T>(path: string | null, watch: Watch = {}): Query<Page<T>> =>
  useLiveQuery(path && `page ${path}`, (signal) => getPage<T>(path ?? "", signal), { keepPrevious: true, ...watch });

/** Any change to a job or to what belongs to it. A job's status follows from its allocations and evaluations. */
export const JOB_TOPICS = ["Job", "Allocation", "Evaluation", "Deployment"];
