// Every view in both themes and at phone width: it shows its content, fits the width, and passes axe.
// With a directory as the argument, the script also saves a screenshot of each. CSI_PLUGIN is the path of
// nomadd-csi-plugin, if that is not on the agent's PATH.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { api, get, job, waitForRunningAllocation, submit, task, waitUntil } from "./support/agent.mjs";
import {
  DESKTOP,
  PHONE,
  button,
  checkAccessibility,
  navigate,
  waitForText,
  step,
  withPage,
} from "./support/browser.mjs";
import { seed } from "./support/demo.mjs";

const directory = process.argv[2];
const allocation = await seed();
const { Volume: volume } = await api("PUT", "/v1/volume/host/create", {
  Volume: {
    Name: "uploads",
    PluginID: "mkdir",
    RequestedCapabilities: [{ AccessMode: "single-node-writer", AttachmentMode: "file-system" }],
  },
});
const blocked = (await get("/v1/job/search/evaluations")).find((evaluation) => evaluation.FailedTGAllocs);

const allocationWithChecks = await waitForRunningAllocation("orders");

const pluginRoot = mkdtempSync(join(tmpdir(), "nomadd-ui-csi-"));
process.on("exit", () => rmSync(pluginRoot, { recursive: true, force: true }));
const plugin = `exec ${process.env.CSI_PLUGIN ?? "nomadd-csi-plugin"} --root ${pluginRoot} --node-id one`;
await submit(job("plugin", { tasks: task("plugin", plugin, 'csi_plugin {\n id = "disks"\n type = "monolith"\n }') }));
await waitUntil("the plugin is healthy", async () => (await get("/v1/plugins?type=csi"))[0]?.NodesHealthy === 1);
const capability = { AccessMode: "single-node-writer", AttachmentMode: "file-system" };
await api("PUT", "/v1/volume/csi/data/create", {
  Volumes: [{ ID: "data", Name: "data", PluginID: "disks", RequestedCapabilities: [capability] }],
});
await submit(
  job("writer", {
    group:
      'volume "data" {\n type = "csi"\n source = "data"\n access_mode = "single-node-writer"\n attachment_mode = "file-system"\n }',
  }),
);

/** The path of each view, a text that it shows when it has loaded, and optionally a button to click first. */
const VIEWS = {
  overview: ["", "not placed"],
  jobs: ["jobs", "needs promotion"],
  job: ["jobs/storefront@default", "canary"],
  unplaced: ["jobs/search", "not placed"],
  periodic: ["jobs/backup@default", "backup/periodic-"],
  allocations: ["jobs/storefront@default/allocations", "storefront[2]"],
  "job-logs": ["jobs/storefront@default/logs", "GET /items"],
  deployments: ["jobs/storefront/deployments", "successful"],
  versions: ["jobs/storefront@default/versions", "1.5.0"],
  "job-evaluations": ["jobs/search@default/evaluations", "blocked"],
  "job-services": ["jobs/orders@default/services", "passing"],
  dependencies: ["jobs/checkout@default/dependencies", "postgres to be healthy"],
  source: ["jobs/storefront@default/definition", "min_healthy_time"],
  run: ["jobs/run", "valid"],
  plan: ["jobs/run", "1 create", "Plan"],
  allocation: [`allocations/${allocation.ID}`, "Task started"],
  checks: [`allocations/${allocationWithChecks.ID}`, "success"],
  logs: [`allocations/${allocation.ID}/logs`, "GET /items"],
  files: [`allocations/${allocation.ID}/fs/alloc/logs`, "server.stdout.0"],
  terminal: [`allocations/${allocation.ID}/exec`, /[#$] /, "Connect"],
  nodes: ["clients", allocation.NodeName],
  node: [`clients/${allocation.NodeID}`, "Disk used"],
  topology: ["topology", "storefront"],
  servers: ["servers", "leader"],
  evaluations: ["evaluations", "blocked"],
  evaluation: [`evaluations?currentEval=${blocked.ID}`, "cannot be placed"],
  services: ["services", "2 of 2 passing"],
  service: ["services/orders@default", "passing"],
  storage: ["storage", "uploads"],
  volume: [`storage/volumes/host/${volume.ID}@default`, "mkdir"],
  "csi-volume": ["storage/volumes/csi/data@default", "taken"],
  plugin: ["storage/plugins/disks", "Node plugins"],
  variables: ["variables", "nomad/jobs/orders"],
  variable: ["variables/var/nomad/jobs/orders@default", "db_password"],
  "new-variable": ["variables/new", "Add an item"],
  missing: ["nowhere", "no page at this address"],
};

await withPage(async (page) => {
  await page.goto("/ui/settings/tokens");
  for (const [name, [path, text, action]] of Object.entries(VIEWS)) {
    await step(name, async () => {
      await page.setViewportSize(DESKTOP);
      await navigate(page, `/ui/${path}`);
      if (action) await button(page, action).click();
      await waitForText(page.getByRole("main"), text);
      await page.locator(".loading").first().waitFor({ state: "detached" });
      for (const [variant, colorScheme, viewport] of [
        ["light", "light", DESKTOP],
        ["dark", "dark", DESKTOP],
        ["phone", "light", PHONE],
      ]) {
        await page.emulateMedia({ colorScheme });
        await page.setViewportSize(viewport);
        if (directory) await page.screenshot({ path: join(directory, `${name}.${variant}.png`) });
        assert(
          await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth),
          `${name} is wider than the window`,
        );
        if (variant !== "phone") await checkAccessibility(page);
      }
    });
  }
});

// The plugin must outlive the claim, so that the volume is unmounted.
await api("DELETE", "/v1/job/writer");
await waitUntil("the volume is released", async () => !(await get("/v1/volume/csi/data")).Claims?.length);
await api("DELETE", "/v1/job/plugin");
await waitUntil("the plugin has stopped", async () => (await get("/v1/job/plugin")).Status === "dead");
