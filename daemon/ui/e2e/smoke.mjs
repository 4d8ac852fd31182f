// Smoke test: submit the editor's example, wait until it runs, and read its log.

import assert from "node:assert/strict";
import { button, checkAccessibility, link, waitForText, openTab, withPage } from "./support/browser.mjs";

await withPage(async (page) => {
  const response = await page.goto("/");
  assert.match(response.headers()["content-security-policy"], /default-src 'none'/);
  assert.match(response.headers()["content-security-policy"], /connect-src 'self'(;|$)/);
  await waitForText(page, "No jobs yet");
  await link(page, "Run a job").click();
  await button(page, "Plan").click();
  await waitForText(page, "1 create");
  await button(page, "Run").click();
  await page.waitForURL("**/ui/jobs/hello@default");
  await waitForText(page, "1 running");
  await checkAccessibility(page);
  await openTab(page, "Logs");
  await waitForText(page.getByRole("log"), "hello");
});
