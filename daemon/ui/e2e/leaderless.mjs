// A server that waits for its peers, with a label in its ui block.

import { link, waitForText, withPage } from "./support/browser.mjs";

await withPage(async (page) => {
  await page.goto("/ui/");
  await waitForText(page, "The cluster has no leader");
  await waitForText(page, "Staging", { exact: true });
  await link(page, "servers").click();
  await waitForText(page.getByRole("row"), "alive");
});
