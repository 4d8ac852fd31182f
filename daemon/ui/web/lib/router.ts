// The URL as the state of the page. Paths are those of Nomad's UI wherever it has the same view.

import { type JobRef, type Params, region, encodeSegment, url } from "../api/client";
import { Store, useStore } from "./store";

const readLocation = () => location.pathname + location.search;
export const currentUrl = new Store(readLocation());

export function navigate(to: string, replace = false): void {
  const from = location.pathname;
  history[replace ? "replaceState" : "pushState"](null, "", to);
  currentUrl.set(readLocation());
  if (!replace && from !== location.pathname) scrollTo(0, 0);
}

/** Handles the browser's history, and clicks on links within the UI. */
export function startRouter(): void {
  currentUrl.set(readLocation());
  addEventListener("popstate", () => currentUrl.set(readLocation()));
  document.addEventListener("click", (event) => {
    const link = event.target instanceof Element ? event.target.closest("a") : null;
    const to = link?.getAttribute("href");
    const isPlainClick = !(event.ctrlKey || event.metaKey || event.shiftKey || event.altKey || event.defaultPrevented);
    if (!to?.startsWith("/ui/") || link?.target || !isPlainClick) return;
    event.preventDefault();
    navigate(to);
  });
}

/** The link to the current view with some parameters changed. */
export const withParams = (params: Params) =>
  url(location.pathname, { ...Object.fromEntries(new URLSearchParams(location.search)), ...params });

/** A query parameter as state. Changing one returns a list to its first page. */
export function useParam(name: string, fallback = ""): [string, (value: string) => void] {
  useStore(currentUrl);
  const value = new URLSearchParams(location.search).get(name) ?? fallback;
  return [value, (next) => navigate(withParams({ page: null, [name]: next === fallback ? null : next }), true)];
}

export function decode(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/**
 * Splits the undecoded segments of `ID@NAMESPACE/TAB`. The ID may contain slashes, encoded or not. Without `@`, the last
 * segment is the tab only if it is one of `tabs`.
 */
export function parseNamespaced(segments: string[], namespace: string, tabs: string[] = []): JobRef & { tab: string } {
  const lastIdSegment = segments.map((part) => part.includes("@")).lastIndexOf(true);
  if (lastIdSegment < 0) {
    const tab = segments.length > 1 && tabs.includes(segments.at(-1) ?? "") ? (segments.at(-1) ?? "") : "";
    return { ID: decode(segments.slice(0, tab ? -1 : undefined).join("/")), Namespace: namespace, tab };
  }
  const name = segments.slice(0, lastIdSegment + 1).join("/");
  const separator = name.lastIndexOf("@");
  return {
    ID: decode(name.slice(0, separator)),
    Namespace: decode(name.slice(separator + 1)) || namespace,
    tab: decode(segments[lastIdSegment + 1] ?? ""),
  };
}

export const pageUrl = (path: string, params: Params = {}) => url(`/ui/${path}`, { ...params, region });
export const encodePath = (path: string) => path.split("/").map(encodeSegment).join("/");
const namespaced = (id: string, namespace: string) => `${encodeSegment(id)}@${encodeSegment(namespace)}`;
const tabSuffix = (tab: string) => (tab ? `/${tab}` : "");

export const links = {
  job: (job: JobRef, tab = "") => pageUrl(`jobs/${namespaced(job.ID, job.Namespace)}${tabSuffix(tab)}`),
  jobOf: (object: { JobID: string; Namespace: string }, tab = "") =>
    pageUrl(`jobs/${namespaced(object.JobID, object.Namespace)}${tabSuffix(tab)}`),
  allocation: (id: string, tab = "", params: Params = {}) =>
    pageUrl(`allocations/${encodeSegment(id)}${tabSuffix(tab)}`, params),
  evaluation: (id: string) => pageUrl("evaluations", { currentEval: id }),
  node: (id: string) => pageUrl(`clients/${encodeSegment(id)}`),
  service: (name: string, namespace: string) => pageUrl(`services/${namespaced(name, namespace)}`),
  volume: (kind: string, id: string, namespace: string) =>
    pageUrl(`storage/volumes/${kind}/${namespaced(id, namespace)}`),
  plugin: (id: string) => pageUrl(`storage/plugins/${encodeSegment(id)}`),
  variable: (path: string, namespace: string) =>
    pageUrl(`variables/var/${encodePath(path)}@${encodeSegment(namespace)}`),
  signIn: () => pageUrl("settings/tokens"),
};
