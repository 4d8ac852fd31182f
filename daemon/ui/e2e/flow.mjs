// An operator's day: run, watch, read, enter, promote, launch, scale, revert, stop and drain.

import assert from "node:assert/strict";
import { QUICK_UPDATE, api, get, job, submit, task, until } from "./support/agent.mjs";
import {
  button,
  checkAccessibility,
  confirm,
  link,
  sees,
  step,
  tab,
  typeInEditor,
  withPage,
} from "./support/browser.mjs";

const SOURCE = `variable "word" {}

${job("web", {
  top: 'update {\n    canary = 1\n    min_healthy_time = "100ms"\n  }',
  tasks: task(
    "main",
    "trap 'echo got hup' HUP; echo saved >local/note.txt; n=0; while :; do n=$((n + 1)); echo ${var.word} $n; sleep 0.2; done",
    'action "answer" {\n command = "/bin/sh"\n args = ["-c", "echo $((6 * 7)) it is"]\n }',
  ),
})}`;

const row = (page, text) => page.getByRole("row").filter({ hasText: text });

await withPage(async (page) => {
  await step("errors are marked at their place", async () => {
    await page.goto("/ui/jobs/run");
    await typeInEditor(page, "Variables", "# Greeting\nword = nothing");
    await typeInEditor(page, "Job source", SOURCE);
    await button(page, "Variables, line 2").click();
    await sees(page.getByRole("textbox", { name: "Variables" }).locator(".cm-lintRange-error"), "nothing");
    await typeInEditor(page, "Variables", 'word = "first"');
    await typeInEditor(page, "Job source", SOURCE.replace("canary", "canery"));
    await sees(page.locator(".cm-lintRange-error"), "canery");
    await typeInEditor(page, "Job source", SOURCE.replace("raw_exec", "raw_exce"));
    await sees(page.locator(".cm-lintRange-error"), "raw_exce");
    await checkAccessibility(page);
  });

  await step("a job runs from the editor and becomes healthy", async () => {
    await typeInEditor(page, "Job source", SOURCE);
    await button(page, "Plan").click();
    await sees(page, "1 create");
    await checkAccessibility(page);
    await button(page, "Run").click();
    await sees(row(page, "web[0]"), "healthy", { exact: true });
  });

  await step("its log is followed and searched", async () => {
    await row(page, "web[0]").getByRole("link").first().click();
    await page.locator(".chart canvas").first().waitFor();
    await confirm(page, "Signal");
    await tab(page, "Logs");
    await sees(page.getByRole("log"), "first 12");
    await page.getByLabel("Search log").fill("GOT H");
    await sees(page, /^1 of \d+ lines$/);
    await sees(page.locator("mark"), "got h");
  });

  await step("its files are browsed", async () => {
    await tab(page, "Files");
    for (const name of ["main/", "local/", "note.txt"]) await link(page, name).click();
    await sees(page.getByRole("region", { name: "File content" }), "saved");
    const [download] = await Promise.all([page.waitForEvent("download"), button(page, "Download").click()]);
    assert.equal(download.suggestedFilename(), "note.txt");
  });

  await step("the terminal and an action work", async () => {
    await tab(page, "Terminal");
    await button(page, "Connect").click();
    await sees(page.locator(".xterm-rows"), /[#$]/);
    await page.keyboard.type("echo $((111 * 3)) in $NOMAD_TASK_NAME\n");
    await sees(page.locator(".xterm-rows"), "333 in main");
    await checkAccessibility(page);
    await page.keyboard.type("exit 3\n");
    await sees(page, "exited with code 3");
    await page.getByLabel("Action").selectOption("answer");
    await button(page, "Run action").click();
    await sees(page.locator(".xterm-rows"), "42 it is");
    await tab(page, "Overview");
    await confirm(page, "Restart task");
    await row(page, "Restart Signaled").first().waitFor();
  });

  await step("a stale plan is refused", async () => {
    await link(page, "web").click();
    await link(page, "Edit").click();
    await typeInEditor(page, "Variables", 'word = "second"');
    await button(page, "Plan").click();
    await sees(page, "1 canary");
    await api("PUT", "/v1/job/web/scale", { Count: 2, Target: { Group: "web" } });
    await button(page, "Run").click();
    await sees(page, "Somebody changed this job");
    await until("the second allocation is healthy", async () => (await get("/v1/job/web")).Stable);
  });

  await step("a canary is promoted", async () => {
    await button(page, "Cancel").click();
    await button(page, "Plan").click();
    await button(page, "Run").click();
    await sees(page, "needs promotion");
    await button(page, "Pause").click();
    await button(page, "Resume").click();
    await link(page.getByRole("navigation", { name: "Main" }), "Overview").click();
    await link(page.getByRole("listitem").filter({ hasText: "needs promotion" }), "web").click();
    await confirm(page, "Promote", () => checkAccessibility(page));
    await until("the deployment succeeds", async () => (await get("/v1/job/web/deployment")).Status === "successful");
    await tab(page, "Logs");
    await sees(page.getByRole("log"), "second 1");
  });

  await step("a version is reverted to, and its deployment failed", async () => {
    await tab(page, "Versions");
    await sees(page.locator("ins"), "second");
    await confirm(page, "Revert");
    await sees(page, "Version 3");
    await tab(page, "Deployments");
    await confirm(page, "Fail");
    await sees(page.getByRole("heading", { name: "Deployment of version 3" }), "failed");
  });

  await step("a job is stopped, started, scaled and purged", async () => {
    await submit(job("worker", { top: QUICK_UPDATE }));
    await page.keyboard.press("/");
    await page.keyboard.type("worke");
    await page.getByRole("option", { name: /worker.*Job/ }).waitFor();
    await checkAccessibility(page);
    await page.keyboard.press("Enter");
    await page.waitForURL("**/worker@default");
    await confirm(page, "Stop");
    await button(page, "Start").click();
    await until("the started job is deployed", async () => {
      const { Stop, Stable } = await get("/v1/job/worker");
      return !Stop && Stable;
    });
    await confirm(page, "Scale", (dialog) => dialog.getByLabel("Count").fill("3"));
    await sees(page, "3 running");
    await tab(page, "Logs");
    await sees(page, "No output yet");
    await confirm(page, "Stop");
    await confirm(page, "Purge");
    await page.waitForURL("**/ui/jobs");
    await assert.rejects(get("/v1/job/worker"), { status: 404 });
  });

  await step("a periodic job's children appear", async () => {
    await submit(
      job("tick", {
        top: 'type = "batch"\n periodic {\n crons = ["*/2 * * * * * *"]\n }',
        tasks: task("main", "true"),
      }),
    );
    await link(page, "tick").click();
    await row(page, "tick/periodic-").nth(2).waitFor();
    await confirm(page, "Stop");
    await submit(
      job("yearly", { top: 'type = "batch"\n periodic {\n crons = ["@yearly"]\n }', tasks: task("main", "true") }),
    );
    await page.goto("/ui/jobs/yearly");
    await confirm(page, "Launch now");
    await sees(row(page, "yearly/periodic-"), "complete");
  });

  await step("a parameterized job is dispatched", async () => {
    const tasks = task("main", "echo $NOMAD_META_who $(cat local/in)", 'dispatch_payload {\n file = "in"\n }');
    await submit(job("greet", { top: 'type = "batch"\n parameterized {\n meta_required = ["who"]\n }', tasks }));
    await page.goto("/ui/jobs/greet@default");
    await confirm(page, "Dispatch", async (dialog) => {
      await dialog.getByLabel("who").fill("world");
      await dialog.getByLabel("Payload").fill("grüß dich");
    });
    // Nomad's command line does not encode the slash in a child's ID.
    await page.goto(`/ui/jobs/${await row(page, "greet/dispatch-").getByRole("link").innerText()}@default/logs`);
    await sees(page.getByRole("log"), "world grüß dich");
  });

  await step("a variable is hidden until asked for, and never overwritten unseen", async () => {
    await page.goto("/ui/variables/new");
    await page.getByLabel("Path").fill("app/config");
    await page.getByLabel("Key 1").fill("password");
    await page.getByLabel("Value 1").fill("hunter2");
    await button(page, "Save").click();
    await button(page, "Show password").waitFor();
    assert(!(await page.content()).includes("hunter2"));
    await button(page, "Show password").click();
    await sees(page, "hunter2");
    await button(page, "Edit").click();
    await api("PUT", "/v1/var/app/config", { Items: { password: "newer" } });
    await button(page, "Save").click();
    await sees(page, "nothing was saved");
    assert.equal((await get("/v1/var/app/config")).Items.password, "newer");
  });

  await step("a node is drained", async () => {
    const [node] = await get("/v1/nodes");
    await page.goto(`/ui/clients/${node.ID}`);
    await row(page, "web").first().waitFor();
    await confirm(page, "Drain", (dialog) => dialog.getByLabel("Time to move").selectOption("-1"));
    await sees(page, "No allocations", { exact: true });
    await link(page, "Overview").click();
    await sees(page.getByRole("listitem").filter({ has: link(page, "web") }), "not placed");
    await page.goBack();
    await button(page, "Mark eligible").click();
    await row(page, "web").first().waitFor();
  });
});
