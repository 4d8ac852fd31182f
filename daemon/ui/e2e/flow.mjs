// The main operator workflows: run, follow logs, browse files, exec, promote, dispatch, scale, revert, stop and drain.

import assert from "node:assert/strict";
import { QUICK_UPDATE, api, get, job, submit, task, waitUntil } from "./support/agent.mjs";
import {
  button,
  checkAccessibility,
  confirm,
  link,
  waitForText,
  step,
  openTab,
  typeInEditor,
  withPage,
} from "./support/browser.mjs";

const SOURCE = `variable "word" {}

${job("web", {
  jobBody: 'update {\n    canary = 1\n    min_healthy_time = "100ms"\n  }',
  tasks: task(
    "main",
    "trap 'echo got hup' HUP; echo saved >local/note.txt; n=0; while :; do n=$((n + 1)); echo ${var.word} $n; sleep 0.2; done",
    'action "answer" {\n command = "/bin/sh"\n args = ["-c", "echo $((6 * 7)) it is"]\n }',
  ),
})}`;

const row = (page, text) => page.getByRole("row").filter({ hasText: text });

await withPage(async (page) => {
  await step("errors are marked at their position in the source", async () => {
    await page.goto("/ui/jobs/run");
    await typeInEditor(page, "Variables", "# Greeting\nword = nothing");
    await typeInEditor(page, "Job source", SOURCE);
    await button(page, "Variables, line 2").click();
    await waitForText(page.getByRole("textbox", { name: "Variables" }).locator(".cm-lintRange-error"), "nothing");
    await typeInEditor(page, "Variables", 'word = "first"');
    await typeInEditor(page, "Job source", SOURCE.replace("canary", "canery"));
    await waitForText(page.locator(".cm-lintRange-error"), "canery");
    await typeInEditor(page, "Job source", SOURCE.replace("raw_exec", "raw_exce"));
    await waitForText(page.locator(".cm-lintRange-error"), "raw_exce");
    await checkAccessibility(page);
  });

  await step("a job runs from the editor and becomes healthy", async () => {
    await typeInEditor(page, "Job source", SOURCE);
    await button(page, "Plan").click();
    await waitForText(page, "1 create");
    await checkAccessibility(page);
    await button(page, "Run").click();
    await waitForText(row(page, "web[0]"), "healthy", { exact: true });
  });

  await step("its log is followed and searched", async () => {
    await row(page, "web[0]").getByRole("link").first().click();
    await page.locator(".chart canvas").first().waitFor();
    await confirm(page, "Signal");
    await openTab(page, "Logs");
    await waitForText(page.getByRole("log"), "first 12");
    await page.getByLabel("Search log").fill("GOT H");
    await waitForText(page, /^1 of \d+ lines$/);
    await waitForText(page.locator("mark"), "got h");
  });

  await step("its files are browsed", async () => {
    await openTab(page, "Files");
    for (const name of ["main/", "local/", "note.txt"]) await link(page, name).click();
    await waitForText(page.getByRole("region", { name: "File content" }), "saved");
    const [download] = await Promise.all([page.waitForEvent("download"), button(page, "Download").click()]);
    assert.equal(download.suggestedFilename(), "note.txt");
  });

  await step("the terminal and an action work", async () => {
    await openTab(page, "Terminal");
    await button(page, "Connect").click();
    await waitForText(page.locator(".xterm-rows"), /[#$]/);
    await page.keyboard.type("echo $((111 * 3)) in $NOMAD_TASK_NAME\n");
    await waitForText(page.locator(".xterm-rows"), "333 in main");
    await checkAccessibility(page);
    await page.keyboard.type("exit 3\n");
    await waitForText(page, "exited with code 3");
    await page.getByLabel("Action").selectOption("answer");
    await button(page, "Run action").click();
    await waitForText(page.locator(".xterm-rows"), "42 it is");
    await openTab(page, "Overview");
    await confirm(page, "Restart task");
    await row(page, "Restart Signaled").first().waitFor();
  });

  await step("a stale plan is rejected", async () => {
    await link(page, "web").click();
    await link(page, "Edit").click();
    await typeInEditor(page, "Variables", 'word = "second"');
    await button(page, "Plan").click();
    await waitForText(page, "1 canary");
    await api("PUT", "/v1/job/web/scale", { Count: 2, Target: { Group: "web" } });
    await button(page, "Run").click();
    await waitForText(page, "This job was modified");
    await waitUntil("the second allocation is healthy", async () => (await get("/v1/job/web")).Stable);
  });

  await step("a canary is promoted", async () => {
    await button(page, "Cancel").click();
    await button(page, "Plan").click();
    await button(page, "Run").click();
    await waitForText(page, "needs promotion");
    await button(page, "Pause").click();
    await button(page, "Resume").click();
    await link(page.getByRole("navigation", { name: "Main" }), "Overview").click();
    await link(page.getByRole("listitem").filter({ hasText: "needs promotion" }), "web").click();
    await confirm(page, "Promote", () => checkAccessibility(page));
    await waitUntil(
      "the deployment succeeds",
      async () => (await get("/v1/job/web/deployment")).Status === "successful",
    );
    await openTab(page, "Logs");
    await waitForText(page.getByRole("log"), "second 1");
  });

  await step("the job is reverted, and the new deployment is failed manually", async () => {
    await openTab(page, "Versions");
    await waitForText(page.locator("ins"), "second");
    await confirm(page, "Revert");
    await waitForText(page, "Version 3");
    await openTab(page, "Deployments");
    await confirm(page, "Fail");
    await waitForText(page.getByRole("heading", { name: "Deployment of version 3" }), "failed");
  });

  await step("a job is stopped, started, scaled and purged", async () => {
    await submit(job("worker", { jobBody: QUICK_UPDATE }));
    await page.keyboard.press("/");
    await page.keyboard.type("worke");
    await page.getByRole("option", { name: /worker.*Job/ }).waitFor();
    await checkAccessibility(page);
    await page.keyboard.press("Enter");
    await page.waitForURL("**/worker@default");
    await confirm(page, "Stop");
    await button(page, "Start").click();
    await waitUntil("the started job is deployed", async () => {
      const { Stop, Stable } = await get("/v1/job/worker");
      return !Stop && Stable;
    });
    await confirm(page, "Scale", (dialog) => dialog.getByLabel("Count").fill("3"));
    await waitForText(page, "3 running");
    await openTab(page, "Logs");
    await waitForText(page, "No output yet");
    await confirm(page, "Stop");
    await confirm(page, "Purge");
    await page.waitForURL("**/ui/jobs");
    await assert.rejects(get("/v1/job/worker"), { status: 404 });
  });

  await step("a periodic job's children appear", async () => {
    await submit(
      job("tick", {
        jobBody: 'type = "batch"\n periodic {\n crons = ["*/2 * * * * * *"]\n }',
        tasks: task("main", "true"),
      }),
    );
    await link(page, "tick").click();
    await row(page, "tick/periodic-").nth(2).waitFor();
    await confirm(page, "Stop");
    await submit(
      job("yearly", { jobBody: 'type = "batch"\n periodic {\n crons = ["@yearly"]\n }', tasks: task("main", "true") }),
    );
    await page.goto("/ui/jobs/yearly");
    await confirm(page, "Launch now");
    await waitForText(row(page, "yearly/periodic-"), "complete");
  });

  await step("a parameterized job is dispatched", async () => {
    const tasks = task("main", "echo $NOMAD_META_who $(cat local/in)", 'dispatch_payload {\n file = "in"\n }');
    await submit(job("greet", { jobBody: 'type = "batch"\n parameterized {\n meta_required = ["who"]\n }', tasks }));
    await page.goto("/ui/jobs/greet@default");
    await confirm(page, "Dispatch", async (dialog) => {
      await dialog.getByLabel("who").fill("world");
      await dialog.getByLabel("Payload").fill("grüß dich");
    });
    // Nomad's command line does not encode the slash in a child's ID.
    await page.goto(`/ui/jobs/${await row(page, "greet/dispatch-").getByRole("link").innerText()}@default/logs`);
    await waitForText(page.getByRole("log"), "world grüß dich");
  });

  await step("a variable is masked until revealed, and a concurrent change is not overwritten", async () => {
    await page.goto("/ui/variables/new");
    await page.getByLabel("Path").fill("app/config");
    await page.getByLabel("Key 1").fill("password");
    await page.getByLabel("Value 1").fill("hunter2");
    await button(page, "Save").click();
    await button(page, "Show password").waitFor();
    assert(!(await page.content()).includes("hunter2"));
    await button(page, "Show password").click();
    await waitForText(page, "hunter2");
    await button(page, "Edit").click();
    await api("PUT", "/v1/var/app/config", { Items: { password: "newer" } });
    await button(page, "Save").click();
    await waitForText(page, "nothing was saved");
    assert.equal((await get("/v1/var/app/config")).Items.password, "newer");
  });

  await step("a node is drained", async () => {
    const [node] = await get("/v1/nodes");
    await page.goto(`/ui/clients/${node.ID}`);
    await row(page, "web").first().waitFor();
    await confirm(page, "Drain", (dialog) => dialog.getByLabel("Deadline").selectOption("-1"));
    await waitForText(page, "No allocations", { exact: true });
    await link(page, "Overview").click();
    await waitForText(page.getByRole("listitem").filter({ has: link(page, "web") }), "not placed");
    await page.goBack();
    await button(page, "Mark eligible").click();
    await row(page, "web").first().waitFor();
  });
});
