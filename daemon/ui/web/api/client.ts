// Requests to the agent that served the page.

import { Store, persistentStore } from "../lib/store";

/** The secret of the ACL token; empty for anonymous requests. */
export const token = persistentStore("nomadd.token");

/** The region in the page's URL; empty for the agent's own. Changing it reloads the page. */
export const region = new URLSearchParams(location.search).get("region") ?? "";

/** Whether the cluster has no leader. Reads then allow stale results from a server's local state. */
export const leaderless = new Store(false);

export type Params = Record<string, string | number | boolean | null | undefined>;

export class ApiError extends Error {
  /** The HTTP status, or 0 if the agent did not respond. */
  readonly status: number;

  constructor(status: number, message: string) {
    super(message);
    this.status = status;
  }
}

export const statusOf = (error: unknown) => (error instanceof ApiError ? error.status : undefined);
export const messageOf = (error: unknown) => (error instanceof Error ? error.message : String(error));

/** Appends the parameters that have a value to a path. */
export function url(path: string, params: Params = {}): string {
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(params)) {
    if (value !== undefined && value !== null && value !== "") query.set(name, String(value));
  }
  const text = query.toString();
  return text ? `${path}${path.includes("?") ? "&" : "?"}${text}` : path;
}

export const encodeSegment = encodeURIComponent;

export interface JobRef {
  ID: string;
  Namespace: string;
}

export const jobApi = (job: JobRef, rest = "", params: Params = {}) =>
  url(`/v1/job/${encodeSegment(job.ID)}${rest}`, { namespace: job.Namespace, ...params });

interface Options {
  method?: string;
  body?: unknown;
  signal?: AbortSignal;
  secret?: string;
}

/** Sends a request and returns the response if it is a success. */
export async function request(
  path: string,
  { method = "GET", body, signal, secret = token.value }: Options = {},
): Promise<Response> {
  let response: Response;
  try {
    response = await fetch(url(path, { region, stale: method === "GET" && leaderless.value ? true : null }), {
      method,
      signal,
      // The HTTP cache would keep secrets on disk, and makes identical requests wait for each other.
      cache: "no-store",
      headers: secret ? { "X-Nomad-Token": secret } : {},
      body: body === undefined ? undefined : JSON.stringify(body),
    });
  } catch {
    throw new ApiError(0, "The agent does not respond.");
  }
  if (response.ok) return response;
  throw new ApiError(
    response.status,
    (await response.text()).trim() || `The agent returned status ${response.status}.`,
  );
}

export async function call<T>(path: string, options?: Options): Promise<T> {
  const text = await (await request(path, options)).text();
  return JSON.parse(text || "null") as T;
}

export const get = <T>(path: string, signal?: AbortSignal) => call<T>(path, { signal });
export const put = <T = unknown>(path: string, body: unknown = {}, signal?: AbortSignal) =>
  call<T>(path, { method: "PUT", body, signal });
export const remove = (path: string) => call<unknown>(path, { method: "DELETE" });

export interface Page<T> {
  items: T[];
  next: string;
}

export async function getPage<T>(path: string, signal?: AbortSignal): Promise<Page<T>> {
  const response = await request(path, { signal });
  return {
    items: ((await response.json()) as T[] | null) ?? [],
    next: response.headers.get("X-Nomad-NextToken") ?? "",
  };
}

/** The text of a streamed response, chunk by chunk. */
export async function* textChunks(response: Response): AsyncGenerator<string> {
  if (!response.body) return;
  const reader = response.body.getReader();
  const decoder = new TextDecoder();
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    yield decoder.decode(value, { stream: true });
  }
}

/** A string literal in the API's filter language. */
export const filterLiteral = (text: string) => JSON.stringify(text);

/** A filter for a field that contains a substring, ignoring case. */
export const containsFilter = (field: string, text: string) =>
  `${field} matches ${filterLiteral(`(?i)${text.replace(/[\\.+*?()|[\]{}^$]/g, "\\$&")}`)}`;

/** Saves the response to a request as a file. A plain link could not send the token. */
export async function download(path: string, name: string): Promise<void> {
  const content = await (await request(path)).blob();
  const link = document.createElement("a");
  link.href = URL.createObjectURL(content.slice(0, content.size, "application/octet-stream"));
  link.download = name;
  link.click();
  URL.revokeObjectURL(link.href);
}
