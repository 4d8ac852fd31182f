// The agent's API, as the scripts use it to prepare a cluster and to verify what the UI did.

import { setTimeout as sleep } from "node:timers/promises";

export const address = () => process.env.NOMAD_ADDR ?? "http://127.0.0.1:4646";

export async function api(method, path, body, token = process.env.NOMAD_TOKEN) {
  const response = await fetch(address() + path, {
    method,
    headers: token ? { "X-Nomad-Token": token } : {},
    body: JSON.stringify(body),
  });
  const text = await response.text();
  if (!response.ok)
    throw Object.assign(new Error(`${method} ${path}: ${response.status} ${text}`), { status: response.status });
  return JSON.parse(text || "null");
}

export const get = (path) => api("GET", path);

/** Waits until `probe` returns something truthy, and returns that. */
export async function waitUntil(description, probe, timeout = 60_000) {
  for (const deadline = Date.now() + timeout; Date.now() < deadline; await sleep(100)) {
    const found = await probe();
    if (found) return found;
  }
  throw new Error(`timed out waiting until ${description}`);
}

export async function submit(source) {
  const job = await api("PUT", "/v1/jobs/parse", { JobHCL: source });
  await api("PUT", "/v1/jobs", { Job: job, Submission: { Source: source, Format: "hcl2" } });
}

/** A task that runs a shell script. */
export const task = (name, script, extra = "") => `task "${name}" {
      driver = "raw_exec"
      config {
        command = "/bin/sh"
        args    = ["-c", ${JSON.stringify(script)}]
      }
      ${extra.includes("resources") ? "" : "resources {\n        cpu    = 20\n        memory = 32\n      }"}${extra && `\n      ${extra}`}
    }`;

export const job = (
  name,
  { jobBody = "", group = "", tasks = task("main", "exec sleep 1000") } = {},
) => `job ${JSON.stringify(name)} {
  ${jobBody}
  group "${/^[a-z-]+$/.test(name) ? name : "main"}" {
    ${group}
    ${tasks}
  }
}
`;

export const QUICK_UPDATE = 'update {\n    min_healthy_time = "100ms"\n  }';

export const waitForRunningAllocation = (id) =>
  waitUntil(`${id} runs`, async () =>
    (await get(`/v1/job/${encodeURIComponent(id)}/allocations`))?.find(
      (allocation) => allocation.ClientStatus === "running",
    ),
  );

export const waitForDeployment = (id) =>
  waitUntil(`${id} is deployed`, async () => (await get(`/v1/job/${id}/deployment`))?.Status === "successful");

/** Starts a server on a free port of the loopback address, and returns its origin. */
export async function listen(server) {
  await new Promise((resolve) => server.listen(0, "127.0.0.1", resolve));
  server.unref();
  return `http://127.0.0.1:${server.address().port}`;
}
