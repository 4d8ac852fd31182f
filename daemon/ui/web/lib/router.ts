// The URL as the state of the page. Paths are those of Nomad's UI wherever it has the same view.

import { type JobRef, type Params, region, segment, url } from "../api/client";
import { Store, useStore } from "./store";

const current = () => location.pathname + location.search;
export const address = new Store(current());

export function navigate(to: string, replace = false): void {
  const from = location.pathname;
  history[replace ? "replaceState" : "pushState"](null, "", to);
  address.set(current());
  if (!replace && from !== location.pathname) scrollTo(0, 0);
}

/** Handles the browser's history, and clicks on links within the UI. */
export function startRouter(): void {
  address.set(current());
  addEventListener("popstate", () => address.set(current()));
  document.addEventListener("click", (event) => {
    const link = event.target instanceof Element ? event.target.closest("a") : null;
    const to = link?.getAttribute("href");
    const isPlain = !(event.ctrlKey || event.metaKey || event.shiftKey || event.altKey || event.defaultPrevented);
    if (!to?.startsWith("/ui/") || link?.target || !isPlain) return;
    event.preventDefault();
    navigate(to);
  });
}

/** The link to the present view with some parameters changed. */
export const withParams = (params: Params) =>
  url(location.pathname, { ...Object.fromEntries(new URLSearchParams(location.search)), ...params });

/** A query parameter as state. Changing one returns a list to its first page. */
export function useParam(name: string, fallback = ""): [string, (value: string) => void] {
  useStore(address);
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
  const marked = segments.map((part) => part.includes("@")).lastIndexOf(true);
  if (marked < 0) {
    const tab = segments.length > 1 && tabs.includes(segments.at(-1) ?? "") ? (segments.at(-1) ?? "") : "";
    return { ID: decode(segments.slice(0, tab ? -1 : undefined).join("/")), Namespace: namespace, tab };
  }
  const name = segments.slice(0, marked + 1).join("/");
  const at = name.lastIndexOf("@");
  return {
    ID: decode(name.slice(0, at)),
    Namespace: decode(name.slice(at + 1)) || namespace,
    tab: decode(segments[marked + 1] ?? ""),
  };
}

export const page = (path: string, params: Params = {}) => url(`/ui/${path}`, { ...params, region });
export const encodePath = (path: string) => path.split("/").map(segment).join("/");
const namespaced = (id: string, namespace: string) => `${segment(id)}@${segment(namespace)}`;
const below = (tab: string) => (tab ? `/${tab}` : "");

export const links = {
  job: (job: JobRef, tab = "") => page(`jobs/${namespaced(job.ID, job.Namespace)}${below(tab)}`),
  jobOf: (owned: { JobID: string; Namespace: string }, tab = "") =>
    page(`jobs/${namespaced(owned.JobID, owned.Namespace)}${below(tab)}`),
  allocation: (id: string, tab = "", params: Params = {}) => page(`allocations/${segment(id)}${below(tab)}`, params),
  evaluation: (id: string) => page("evaluations", { currentEval: id }),
  node: (id: string) => page(`clients/${segment(id)}`),
  service: (name: string, namespace: string) => page(`services/${namespaced(name, namespace)}`),
  volume: (kind: string, id: string, namespace: string) => page(`storage/volumes/${kind}/${namespaced(id, namespace)}`),
  plugin: (id: string) => page(`storage/plugins/${segment(id)}`),
  variable: (path: string, namespace: string) => page(`variables/var/${encodePath(path)}@${segment(namespace)}`),
  signIn: () => page("settings/tokens"),
};
