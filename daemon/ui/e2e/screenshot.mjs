// Starts a dev agent, seeds it with demo jobs, and saves a screenshot of the overview for the README: screenshot.mjs BIN_DIR FILE.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { get, listen, waitUntil } from "./support/agent.mjs";
import { waitForText, withPage } from "./support/browser.mjs";
import { seed } from "./support/demo.mjs";

const [binDirectory, path] = process.argv.slice(2);

const servers = [createServer(), createServer(), createServer()];
const [http, rpc, serf] = (await Promise.all(servers.map(listen))).map((origin) => new URL(origin).port);
await Promise.all(servers.map((server) => once(server.close(), "close")));
process.env.NOMAD_ADDR = `http://127.0.0.1:${http}`;

const directory = mkdtempSync(join(tmpdir(), "nomadd-screenshot-"));
// Fixed resources make the screenshot the same on every machine.
writeFileSync(
  join(directory, "agent.hcl"),
  `name = "node-1"
ports {\n http = ${http}\n rpc = ${rpc}\n serf = ${serf}\n}
client {\n cpu_total_compute = 4000\n memory_total_mb = 16384\n}
discovery {\n dns_address = "off"\n consul_api_address = "off"\n}
`,
);
const agent = spawn(
  join(binDirectory, "nomadd"),
  ["agent", "-dev", "-log-level=warn", `-config=${directory}/agent.hcl`],
  {
    stdio: ["ignore", "ignore", "inherit"],
  },
);
const exited = once(agent, "exit");
try {
  await waitUntil("the node is ready", async () => (await get("/v1/nodes").catch(() => []))[0]?.Status === "ready");
  await seed();
  await withPage(
    async (page) => {
      await page.goto("/ui/");
      for (const text of ["not placed", "needs promotion", "1 alive", "1 ready"]) await waitForText(page, text);
      await page.locator(".explanations").nth(1).waitFor();
      await page.screenshot({ path, animations: "disabled" });
    },
    { deviceScaleFactor: 1.5 },
  );
} finally {
  agent.kill("SIGINT");
  await exited;
  rmSync(directory, { recursive: true });
}
