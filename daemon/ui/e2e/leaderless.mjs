// A server that waits for its peers, with a label in its ui block.

import { link, sees, withPage } from "./support/browser.mjs";

await withPage(async (page) => {
  await page.goto("/ui/");
  await sees(page, "The cluster has no leader");
  await sees(page, "Staging", { exact: true });
  await link(page, "servers").click();
  await sees(page.getByRole("row"), "alive");
});
