// Measures in Chromium and prints the samples as one JSON object: bench.mjs load|change|log.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { address, api, job, waitForRunningAllocation, submit, task } from "./support/agent.mjs";
import { DESKTOP, waitForText, withPage } from "./support/browser.mjs";

const ROUNDS = 7;
const LOG_RATE = 10_000;
const LOG_SECONDS = 60;

/** In the page: resolves to the time of the first frame in which a table contains the text. */
function installTextObserver() {
  window.whenRendered = (text) =>
    new Promise((resolve) => {
      const observer = new MutationObserver(() => {
        if (!document.querySelector("tbody")?.textContent.includes(text)) return;
        observer.disconnect();
        requestAnimationFrame(() => resolve({ sinceLoad: performance.now(), wallClock: Date.now() }));
      });
      observer.observe(document, { childList: true, subtree: true, characterData: true });
    });
  window.firstRows = window.whenRendered("");
}

/** From navigation to the job list, with an empty cache. */
async function load(_, browser) {
  const samples = { seconds: [], kilobytes: [] };
  for (let round = 0; round < ROUNDS; round++) {
    const page = await browser.newPage({ viewport: DESKTOP });
    await page.addInitScript(installTextObserver);
    await page.goto(`${address()}/ui/jobs`);
    samples.seconds.push((await page.evaluate(() => window.firstRows)).sinceLoad / 1000);
    const sizes = await page.evaluate(() =>
      performance
        .getEntries()
        .filter((entry) => entry.name.includes("/ui/"))
        .map((entry) => entry.encodedBodySize),
    );
    samples.kilobytes.push(sizes.reduce((total, size) => total + size) / 1000);
    await page.close();
  }
  return samples;
}

/** From sending a job's registration to its row in the list. */
async function change(page) {
  await page.addInitScript(installTextObserver);
  await page.goto("/ui/jobs");
  await waitForText(page, "live", { exact: true });
  const milliseconds = [];
  for (let round = 0; round < 3 * ROUNDS; round++) {
    const name = `a-${round}-new`;
    const Job = await api("PUT", "/v1/jobs/parse", { JobHCL: job(name, { group: "count = 0" }) });
    await page.evaluate((text) => void (window.next = window.whenRendered(text)), name);
    await sleep(300);
    const sentAt = Date.now();
    await api("PUT", "/v1/jobs", { Job });
    milliseconds.push((await page.evaluate(() => window.next)).wallClock - sentAt);
  }
  return { milliseconds };
}

/** Follows a fast log, and samples the longest gap between frames and the renderer's private memory every second. */
async function log(page, browser) {
  const writer = `let n = 0; const start = Date.now();
    setInterval(() => { let text = ""; while (n < (Date.now() - start) * ${LOG_RATE / 1000}) text += new Date().toISOString() + " INFO GET /api/items 200 in 12 ms, request " + ++n + "\\n"; process.stdout.write(text); }, 20);`;
  await submit(
    job("noisy", { tasks: task("main", `exec ${process.execPath} -e '${writer}'`, "resources {\n memory = 256\n }") }),
  );
  await page.goto(`/ui/allocations/${(await waitForRunningAllocation("noisy")).ID}/logs`);
  await waitForText(page.getByRole("log"), "INFO");
  await page.evaluate(() => {
    let last = performance.now();
    window.frameGaps = [];
    const frame = () => {
      window.frameGaps.push(performance.now() - last);
      last = performance.now();
      requestAnimationFrame(frame);
    };
    requestAnimationFrame(frame);
  });
  const { processInfo } = await (await browser.newBrowserCDPSession()).send("SystemInfo.getProcessInfo");
  const memoryOf = ({ id }) =>
    (Number(/RssAnon:\s*(\d+)/.exec(readFileSync(`/proc/${id}/status`, "utf8"))[1]) * 1024) / 1e6;
  const renderers = processInfo.filter(({ type }) => type === "renderer");
  const samples = { pauses: [], megabytes: [] };
  for (const end = Date.now() + LOG_SECONDS * 1000; Date.now() < end;) {
    await sleep(1000);
    samples.pauses.push(await page.evaluate(() => Math.max(0, ...window.frameGaps.splice(0))));
    samples.megabytes.push(Math.max(...renderers.map(memoryOf)));
  }
  const [timestamp, number] = /^(\S+) .* (\d+)$/
    .exec(await page.evaluate(() => document.querySelector(".log-row:last-child").textContent))
    .slice(1);
  assert(
    number >= LOG_RATE * (LOG_SECONDS - 2) && Date.now() - Date.parse(timestamp) < 2000,
    `the view has fallen behind, at line ${number} of ${timestamp}`,
  );
  return samples;
}

await withPage(async (page, browser) =>
  console.log(JSON.stringify(await { load, change, log }[process.argv[2]](page, browser))),
);
