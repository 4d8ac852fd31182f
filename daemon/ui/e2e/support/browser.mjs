// Starts the system's Chromium, and fails a script on a page error, a CSP violation or a request to another host.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { tmpdir } from "node:os";
import { delimiter, join } from "node:path";
import axe from "axe-core";
import { chromium } from "playwright-core";
import { address } from "./agent.mjs";

export const DESKTOP = { width: 1280, height: 800 };
export const PHONE = { width: 390, height: 800 };

function executable() {
  const candidates = process.env.PATH.split(delimiter).flatMap((directory) =>
    ["chromium", "chromium-browser"].map((name) => join(directory, name)),
  );
  const found = process.env.CHROMIUM ?? candidates.find(existsSync);
  assert(found, "Chromium is not installed; install it, or set CHROMIUM to its path");
  return found;
}

/** Runs `script` with a page, and closes the browser afterwards. */
export async function withPage(script, options = {}) {
  const browser = await chromium.launch({ executablePath: executable(), args: ["--disable-gpu", "--disable-quic"] });
  const context = await browser.newContext({ baseURL: address(), viewport: DESKTOP, ...options });
  context.setDefaultTimeout(60_000);
  const page = await context.newPage();
  const problems = [];
  page.on("pageerror", (error) => problems.push(error.stack));
  page.on("dialog", (dialog) => {
    problems.push(`a script opened a dialog: ${dialog.message()}`);
    void dialog.dismiss();
  });
  page.on("console", (message) => {
    // Rejected requests are part of the tests, and the UI shows them.
    if (message.type() === "error" && !/Failed to load resource|WebSocket connection/.test(message.text()))
      problems.push(message.text());
  });
  page.on("request", (request) => {
    const { hostname, protocol } = new URL(request.url());
    if (protocol !== "blob:" && hostname !== "127.0.0.1") problems.push(`a request went to ${request.url()}`);
  });
  try {
    await script(page, browser);
    assert.deepEqual(problems, []);
  } catch (error) {
    const path = join(tmpdir(), "nomadd-ui-failure.png");
    await page.screenshot({ path, timeout: 5000 }).catch(() => {});
    console.error(
      `at ${page.url()} (see ${path}):\n${await page
        .locator("body")
        .innerText({ timeout: 2000 })
        .then(
          (text) => text.slice(0, 2000).replace(/\n+/g, " | "),
          () => "",
        )}`,
      problems,
    );
    throw error;
  } finally {
    await browser.close();
  }
}

export async function step(name, body) {
  console.error(`- ${name}`);
  await body();
}

export const waitForText = (scope, text, options) =>
  scope.getByText(text, options).filter({ visible: true }).first().waitFor();
export const button = (scope, name) => scope.getByRole("button", { name, exact: true }).first();
export const link = (scope, name) => scope.getByRole("link", { name, exact: true }).first();
export const openTab = (page, name) => link(page.getByRole("navigation", { name: "Sections" }), name).click();

/** Clicks a button that opens a confirmation dialog, lets `fill` complete the dialog, and confirms. */
export async function confirm(page, name, fill) {
  await button(page, name).click();
  const dialog = page.getByRole("dialog");
  await fill?.(dialog);
  await dialog.locator("[type=submit]").click();
  await dialog.waitFor({ state: "detached" });
}

export async function typeInEditor(page, label, text) {
  await page.getByRole("textbox", { name: label }).click();
  await page.keyboard.press("ControlOrMeta+a");
  await page.keyboard.insertText(text);
}

/** Fails on a serious or critical violation of axe's rules. */
export async function checkAccessibility(page) {
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
  const { violations } = await page.evaluate(() => window.axe.run({ resultTypes: ["violations"], preload: false }));
  const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
  assert.deepEqual(
    serious.flatMap(({ id, nodes }) =>
      nodes.slice(0, 3).map((node) => `${id}: ${node.html.slice(0, 200)} ${node.failureSummary}`),
    ),
    [],
    page.url(),
  );
}

/** Navigates to a path without reloading the page. */
export const navigate = (page, path) =>
  page.evaluate((to) => {
    history.pushState(null, "", to);
    dispatchEvent(new PopStateEvent("popstate"));
  }, path);
