/** Tests the dashboard of the compiled job queue in a browser. */
import { describe, it } from "node:test";
import { assertNotMatch } from "@std/assert";
import type { Page } from "playwright-core";
import { present } from "../../../support/present.ts";
import {
  act,
  card,
  NEEDS_BROWSER,
  useBrowser,
  verdict,
} from "../../../support/e2e/browser.ts";
import { withCluster } from "../../../support/e2e/examples/job_queue/operator.ts";
import { TOKEN } from "../../../support/e2e/examples/job_queue/servers.ts";

const { open } = useBrowser();

/** Checks that the page fits any service, and saves a screenshot. */
async function review(page: Page, name: string): Promise<void> {
  await page.screenshot({
    path: `dist/screenshots/${name}.png`,
    fullPage: true,
  });
  assertNotMatch(
    await page.locator("body").innerText(),
    /\b(kv|keys?|etcd)\b/i,
  );
}

async function enterToken(page: Page, token: string): Promise<void> {
  await page.getByRole("dialog").getByLabel("Token").fill(token);
  await page.locator("#confirm").click();
}

describe("the dashboard of the job queue", () => {
  it(
    "asks for the token, operates the cluster, and explains its failures",
    NEEDS_BROWSER,
    () =>
      withCluster({}, async ({ clients, operator, servers }) => {
        await operator.grow(servers.all.slice(0, 3));
        const server = (id: number) => present(servers.all[id - 1]);
        clients.start();
        const page = await open(`${server(1).url}/admin`);
        await enterToken(page, "a-wrong-token");
        await page.getByText("The token is wrong").waitFor();
        await review(page, "token");
        await enterToken(page, TOKEN);
        await verdict(page, "Writes work. All 3 members are running.");
        await page.getByText("Jobs").waitFor();

        await act(page, 2, "Take snapshot");
        await card(page, 2).getByText(/^[\d.]+ (Ki)?B$/).waitFor();
        await clients.progress(100);
        await review(page, "healthy");

        await page.getByRole("button", { name: "Add a member" }).click();
        await page.getByLabel("Address").fill(server(4).address);
        await review(page, "add");
        await page.getByLabel("Role").selectOption("learner");
        await page.locator("[name=id]:invalid").waitFor();
        await page.keyboard.press("Escape");

        await servers.kill([3]);
        await verdict(page, "Writes work, but member 3 is down.");
        await review(page, "member-down");

        await servers.kill([2]);
        await verdict(page, /^Writes do not work here: /);
        await review(page, "no-quorum");

        for (const id of [2, 3]) servers.start(server(id));
        await verdict(page, "Writes work. All 3 members are running.");
        await servers.kill([1]);
        await verdict(
          page,
          "This page cannot reach member 1: The connection has failed.",
        );
        await review(page, "own-member-down");
        await page.getByRole("link", { name: "Open member 2" }).click();
        await page.waitForURL(`${server(2).url}/admin/`);
        await enterToken(page, TOKEN);
        await verdict(page, "Writes work, but member 1 is down.");
        await page.setViewportSize({ width: 360, height: 800 });
        await page.emulateMedia({ colorScheme: "dark" });
        await review(page, "phone");
        await page.close();
      }),
  );
});
