// The shortest whole path: run the editor's example, see it run, and read its log.

import assert from "node:assert/strict";
import { button, checkAccessibility, link, sees, tab, withPage } from "./support/browser.mjs";

await withPage(async (page) => {
  const response = await page.goto("/");
  assert.match(response.headers()["content-security-policy"], /default-src 'none'/);
  assert.match(response.headers()["content-security-policy"], /connect-src 'self'(;|$)/);
  await sees(page, "No jobs yet");
  await link(page, "Run a job").click();
  await button(page, "Plan").click();
  await sees(page, "1 create");
  await button(page, "Run").click();
  await page.waitForURL("**/ui/jobs/hello@default");
  await sees(page, "1 running");
  await checkAccessibility(page);
  await tab(page, "Logs");
  await sees(page.getByRole("log"), "hello");
});
