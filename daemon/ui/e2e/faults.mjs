// Markup and escape sequences in cluster data, cross-origin requests, a purged job, and a lost connection.

import assert from "node:assert/strict";
import { createServer as createHttpServer } from "node:http";
import { connect, createServer } from "node:net";
import { address, api, get, job, listen, waitForRunningAllocation, submit, task, waitUntil } from "./support/agent.mjs";
import { button, link, waitForText, step, openTab, withPage } from "./support/browser.mjs";

const MARKUP = "<img/src=x/onerror=alert(1)>";

/** A TCP proxy to the agent whose connections can be dropped. */
async function startProxy() {
  const sockets = new Set();
  const state = {
    isOpen: true,
    disconnect() {
      state.isOpen = false;
      for (const socket of sockets) socket.destroy();
    },
  };
  state.origin = await listen(
    createServer((client) => {
      if (!state.isOpen) return client.destroy();
      const agent = connect(new URL(address()).port, "127.0.0.1");
      for (const socket of [client, agent]) sockets.add(socket.on("error", () => {}).unref());
      client.pipe(agent).pipe(client);
    }),
  );
  return state;
}

await withPage(async (page) => {
  const name = `a@b/${MARKUP}`;
  const jobBody = `meta {\n note = "${MARKUP}"\n }
    ui {\n description = "${MARKUP}"\n link {\n label = "Script"\n url = "javascript:alert(1)"\n }\n link {\n label = "Docs"\n url = "https://example.com/"\n }\n }`;
  const script = `printf '\\033[31m%s\\n' '${MARKUP}'; echo '<script>alert(1)</script>' >local/page.html; n=0; while :; do n=$((n + 1)); echo line $n; sleep 0.1; done`;
  await submit(job(name, { jobBody, tasks: task("main", script) }));
  const allocation = await waitForRunningAllocation(name);

  await step("markup and escape sequences stay text", async () => {
    await page.goto("/ui/jobs");
    await page.getByLabel("Search jobs").fill('"(\\');
    await waitForText(page, "No job matches");
    await page.getByLabel("Search jobs").fill("ALERT(1)");
    await link(page, name).click();
    await waitForText(page.getByRole("row", { name: "note" }), MARKUP);
    await page.reload();
    assert.equal(await page.getByRole("link", { name: "Docs" }).getAttribute("href"), "https://example.com/");
    await waitForText(page, "Script", { exact: true });
    assert.equal(await page.locator("a[href^=javascript], main img").count(), 0);
    await page.goto(`/ui/allocations/${allocation.ID}/main/logs?search=img`);
    await waitForText(page.getByRole("log"), `␛[31m${MARKUP}`);
    await page.goto(`/ui/allocations/${allocation.ID}/fs/main/local/page.html`);
    await waitForText(page, "<script>alert(1)</script>");
    const file = await fetch(`${address()}/v1/client/fs/cat/${allocation.ID}?path=main/local/page.html`);
    assert.doesNotMatch(file.headers.get("content-type"), /html/);
  });

  await step("a UTF-16 job file with CRLF is accepted, and a binary file is rejected", async () => {
    await page.goto("/ui/jobs/run");
    const open = (buffer) =>
      page.getByLabel("Open a file").setInputFiles({ name: "job.hcl", mimeType: "text/plain", buffer });
    await open(Buffer.from(`\ufeff${job("windows").replaceAll("\n", "\r\n")}`, "utf16le"));
    await waitForText(page.getByRole("textbox", { name: "Job source" }), "windows");
    await open(Buffer.from([0x7f, 0, 0xff]));
    await waitForText(page, "is not UTF-8 or UTF-16 text");
    await button(page, "Plan").click();
    await waitForText(page, "Plan for windows");
  });

  await step("a page of another origin can neither write nor exec", async () => {
    await page.goto(
      await listen(createHttpServer((_, response) => response.setHeader("Connection", "close").end("another site"))),
    );
    const body = JSON.stringify({ Job: await api("PUT", "/v1/jobs/parse", { JobHCL: job("foreign") }) });
    await page.evaluate(
      ([url, body]) => fetch(url, { method: "POST", mode: "no-cors", body }).catch(() => {}),
      [`${address()}/v1/jobs`, body],
    );
    await assert.rejects(get("/v1/job/foreign"), { status: 404 });
    const url = `${address().replace("http", "ws")}/v1/client/allocation/${allocation.ID}/exec?task=main&command=["/bin/true"]`;
    const outcome = await page.evaluate(
      (url) =>
        new Promise((resolve) =>
          Object.assign(new WebSocket(url), { onopen: () => resolve("open"), onerror: () => resolve("refused") }),
        ),
      url,
    );
    assert.equal(outcome, "refused");
  });

  await step("a lost connection is shown and recovered from, without losing or repeating log lines", async () => {
    const proxy = await startProxy();
    await page.goto(`${proxy.origin}/ui/allocations/${allocation.ID}/logs`);
    await waitForText(page.getByRole("log"), "line");
    proxy.disconnect();
    await waitForText(page, "This page shows the last known state");
    const numbers = async () =>
      (await page.locator(".log-row").allInnerTexts())
        .filter((text) => text.startsWith("line"))
        .map((text) => Number(text.slice(5)));
    const before = (await numbers()).at(-1);
    await submit(job("meanwhile"));
    await waitForRunningAllocation("meanwhile");
    proxy.isOpen = true;
    await page.getByText("This page shows the last known state").waitFor({ state: "detached" });
    const after = await waitUntil("the log resumes", async () => {
      const lineNumbers = await numbers();
      return lineNumbers.at(-1) > before + 5 && lineNumbers;
    });
    assert.deepEqual(
      after,
      after.map((_, index) => after[0] + index),
    );
    await link(page, "Jobs").click();
    await link(page, "meanwhile").click();
    await openTab(page, "Evaluations");
  });

  await step("a purged job is reported as deleted", async () => {
    await waitForText(page, "job-register");
    await api("DELETE", "/v1/job/meanwhile?purge=true");
    await waitForText(page, "This job no longer exists");
    await page.reload();
    await waitForText(page, "Cannot find this job");
  });
});
