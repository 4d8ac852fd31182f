// Every view in both themes and at phone width: it shows its content, fits the width, and passes axe.
// With a directory as the argument, the script also saves a screenshot of each.

import assert from "node:assert/strict";
import { join } from "node:path";
import { api, get } from "./support/agent.mjs";
import { DESKTOP, PHONE, checkAccessibility, go, sees, step, withPage } from "./support/browser.mjs";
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

/** The path of each view, and a text that it shows when it has loaded. */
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
  allocation: [`allocations/${allocation.ID}`, "Task started"],
  logs: [`allocations/${allocation.ID}/logs`, "GET /items"],
  files: [`allocations/${allocation.ID}/fs/alloc/logs`, "server.stdout.0"],
  terminal: [`allocations/${allocation.ID}/exec`, "Run a command"],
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
  variables: ["variables", "nomad/jobs/orders"],
  variable: ["variables/var/nomad/jobs/orders@default", "db_password"],
  "new-variable": ["variables/new", "Add an item"],
  missing: ["nowhere", "no page at this address"],
};

await withPage(async (page) => {
  await page.goto("/ui/settings/tokens");
  for (const [name, [path, text]] of Object.entries(VIEWS)) {
    await step(name, async () => {
      await page.setViewportSize(DESKTOP);
      await go(page, `/ui/${path}`);
      await sees(page.getByRole("main"), text);
      await page.locator(".loading").first().waitFor({ state: "detached" });
      for (const [look, colorScheme, viewport] of [
        ["light", "light", DESKTOP],
        ["dark", "dark", DESKTOP],
        ["phone", "light", PHONE],
      ]) {
        await page.emulateMedia({ colorScheme });
        await page.setViewportSize(viewport);
        if (directory) await page.screenshot({ path: join(directory, `${name}.${look}.png`) });
        assert(
          await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth),
          `${name} is wider than the window`,
        );
        if (look !== "phone") await checkAccessibility(page);
      }
    });
  }
});
