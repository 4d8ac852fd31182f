// An agent with ACLs: every sign-in method, the policy, role and token pages, and the actions hidden from a read-only token.
// With a directory as the argument, the script also saves screenshots.

import assert from "node:assert/strict";
import { join } from "node:path";
import { address, api, job, waitForRunningAllocation, submit } from "./support/agent.mjs";
import {
  DESKTOP,
  PHONE,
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
import { CLIENT_ID, startProvider } from "./support/provider.mjs";

const directory = process.argv[2];
const managementSecret = (await api("PUT", "/v1/acl/bootstrap")).SecretID;
process.env.NOMAD_TOKEN = managementSecret;
await submit(job("web"));
const allocation = await waitForRunningAllocation("web");

const provider = await startProvider();
for (const [Name, Type, Config] of [
  [
    "company",
    "OIDC",
    {
      OIDCDiscoveryURL: provider.issuer,
      OIDCClientID: CLIENT_ID,
      OIDCClientSecret: "secret",
      AllowedRedirectURIs: [`${address()}/ui/settings/tokens`],
    },
  ],
  ["pipeline", "JWT", { JWKSURL: `${provider.issuer}/keys` }],
]) {
  await api("PUT", "/v1/acl/auth-method", {
    Name,
    Type,
    TokenLocality: "local",
    MaxTokenTTL: "10m",
    Config: { BoundAudiences: [CLIENT_ID], ...Config },
  });
  await api("PUT", "/v1/acl/binding-rule", { AuthMethod: Name, BindType: "policy", BindName: "reader" });
}

await withPage(async (page) => {
  const checkAndScreenshot = async (name) => {
    await checkAccessibility(page);
    if (!directory) return;
    for (const [variant, colorScheme, viewport] of [
      ["dark", "dark", DESKTOP],
      ["phone", "light", PHONE],
      ["light", "light", DESKTOP],
    ]) {
      await page.emulateMedia({ colorScheme });
      await page.setViewportSize(viewport);
      await page.screenshot({ path: join(directory, `${name}.${variant}.png`) });
    }
  };
  const signIn = async (secret) => {
    await page.getByLabel("Secret ID").fill(secret);
    await button(page, "Sign in").click();
  };
  let readerSecret;

  await step("a visitor signs in with a token", async () => {
    await page.goto("/ui/jobs");
    await link(page, "Sign in").click();
    await signIn("00000000-0000-4000-8000-000000000000");
    await waitForText(page.getByRole("alert"), /not found|denied/i);
    await checkAndScreenshot("sign-in");
    await signIn(managementSecret);
    await link(page, "web").waitFor();
  });

  await step("the terminal and the log use the token", async () => {
    await page.goto(`/ui/allocations/${allocation.ID}/exec`);
    await page.getByLabel("Command").fill("/bin/sh -c 'echo $((111 * 3))'");
    await button(page, "Connect").click();
    await waitForText(page.locator(".xterm-rows"), "333");
    await openTab(page, "Files");
    await link(page, "alloc/").waitFor();
  });

  await step("a policy, a role and a token are created", async () => {
    await link(page, "Access control").click();
    await link(page, "New policy").click();
    await page.getByLabel("Name").fill("reader");
    await typeInEditor(page, "Rules", 'namespace "default" {\n  policy = = "read"\n}\n');
    await button(page, "Save").click();
    await page.locator(".cm-lint-marker-error").waitFor();
    await checkAndScreenshot("policy");
    await typeInEditor(page, "Rules", 'namespace "default" {\n  policy = "read"\n}\n');
    await button(page, "Save").click();
    await link(page, "reader").waitFor();
    await checkAndScreenshot("policies");
    await openTab(page, "Roles");
    await confirm(page, "New role", async (dialog) => {
      await dialog.getByLabel("Name").fill("support");
      await dialog.getByLabel("reader").check();
    });
    await confirm(page, "Edit", (dialog) => dialog.getByLabel("Description").fill("First line"));
    await waitForText(page, "First line");
    await checkAndScreenshot("roles");
    await openTab(page, "Tokens");
    await confirm(page, "New token", async (dialog) => {
      await dialog.getByLabel("Name").fill("Grace");
      await dialog.getByLabel("support").check();
      await dialog.getByLabel("Expires after").fill("1h");
      await checkAndScreenshot("new-token");
    });
    readerSecret = await page.locator(".secret").innerText();
    await waitForText(page, "role support");
    await confirm(page, "Edit", (dialog) => dialog.getByLabel("Name").fill("Grace H."));
    await waitForText(page, "Grace H.");
    await checkAndScreenshot("tokens");
  });

  await step("a one-time token signs in a read-only user, who sees only permitted actions", async () => {
    const { OneTimeToken } = await api("PUT", "/v1/acl/token/onetime", {}, readerSecret);
    await page.goto(`/ui/jobs/web?ott=${OneTimeToken.OneTimeSecretID}`);
    await link(page, "Grace H.").waitFor();
    await waitForText(page, "1 running");
    await waitForText(page, "live", { exact: true });
    assert(!page.url().includes("ott"));
    for (const name of ["Stop", "Scale", "Edit", "Logs", "Nodes", "Access control"])
      assert.equal(await button(page, name).or(link(page, name)).count(), 0, name);
    await link(page, "Overview").click();
    await waitForText(page, "Recently submitted");
    await page.goto("/ui/clients");
    await waitForText(page, "Your token may not read nodes");
  });

  await step("a deleted token is detected", async () => {
    await page.goto("/ui/jobs");
    await link(page, "web").waitFor();
    await api(
      "DELETE",
      `/v1/acl/token/${(await api("GET", "/v1/acl/token/self", undefined, readerSecret)).AccessorID}`,
    );
    await waitForText(page, "Your token is no longer accepted");
    await link(page, "web").waitFor({ state: "detached" });
  });

  await step("OIDC and a JWT sign in", async () => {
    await link(page, "Sign in again").click();
    await button(page, "Sign in with company").click();
    await waitForText(page.locator(".description-list"), "OIDC-company");
    assert(!page.url().includes("code"));
    await button(page, "Sign out").click();
    await page.getByLabel("JWT", { exact: true }).fill(provider.jwt());
    await button(page, "Sign in with JWT").click();
    await link(page, "JWT-pipeline").waitFor();
    await link(page, "web").waitFor();
  });
});
