/** Tests the live page of the compiled job queue in a browser. */
import { describe, it } from "node:test";
import { connect } from "@balsa/raft/client";
import { assertEquals } from "@std/assert";
import type { Page } from "playwright-core";
import type { newQueue } from "../../../../examples/job_queue/machine.ts";
import { present } from "../../../support/present.ts";
import { NEEDS_BROWSER, useBrowser } from "../../../support/e2e/browser.ts";
import { withCluster } from "../../../support/e2e/examples/job_queue/operator.ts";

const { open } = useBrowser();

/** Opens the page at `url`, and makes it read the feed from `feedUrl` at first. */
async function openPage(url: string, feedUrl: string): Promise<Page> {
  const page = await open("about:blank");
  await page.route(
    ({ origin, pathname }) => pathname === "/rpc/watch" && origin !== feedUrl,
    (route) => route.abort(),
  );
  await Promise.all([page.waitForResponse(/\/rpc\/watch/), page.goto(url)]);
  // While it intercepts requests, Playwright answers CORS preflights itself.
  await page.unrouteAll();
  return page;
}

async function press(page: Page, id: string): Promise<void> {
  await page.locator(id).click();
  await page.locator(`${id}:enabled`).waitFor();
}

describe("the live page of the job queue", () => {
  it(
    "shows each event once across a kill -9 of the leader",
    NEEDS_BROWSER,
    () =>
      withCluster({}, async ({ operator, servers }) => {
        await operator.grow(servers.all.slice(0, 3));
        const queue = connect<typeof newQueue>(
          servers.members.map(({ url }) => `${url}/rpc`),
        );
        const members = await operator.members();
        const leader = present(members.find((it) => it.leader)).server;
        const follower = present(members.find((it) => !it.leader)).server;
        const orphan = await openPage(leader.url, leader.url);
        const other = await openPage(follower.url, leader.url);

        const ids: number[] = [];
        const add = async (count: number) => {
          while (count-- > 0) {
            ids.push(await queue.commands.add({ body: "a", maxAttempts: 1 }));
          }
        };
        const see = (page: Page, count: number) =>
          page.getByRole("listitem").nth(count - 1).waitFor();
        await add(5);
        for (const page of [orphan, other]) await see(page, 5);
        await Promise.all([
          add(20),
          add(2).then(() => servers.kill([leader.id])),
        ]);
        ids.sort((a, b) => a - b);
        await press(orphan, "#finish");
        await press(other, "#abandon");
        await orphan.locator("li.dead").waitFor();

        // The job is added, but the page sees a failure, and its user tries again.
        let lastId = 0;
        await other.route("**/commands/add", async (route) => {
          const { idempotencyKey, input } = route.request().postDataJSON();
          lastId = await queue.commands.add(input, { idempotencyKey });
          await route.fulfill({ status: 403 });
        });
        await press(other, "#add");
        await other.getByRole("alert").getByText("403").waitFor();
        await other.unrouteAll();
        await press(other, "#add");
        await queue.commands.claim({ visibilityMs: 3_600_000 });

        const expected = [
          ...ids.map((id) => `Job ${id} added`),
          ...[`Job ${ids[0]} claimed`, `Job ${ids[0]} done`],
          ...[`Job ${ids[1]} claimed`, `Job ${ids[1]} dead`],
          ...[`Job ${lastId} added`, `Job ${ids[2]} claimed`],
        ].reverse();
        await other.setViewportSize({ width: 360, height: 740 });
        await other.emulateMedia({ colorScheme: "dark" });
        for (
          const [name, page] of Object.entries({
            desktop: orphan,
            phone: other,
          })
        ) {
          await see(page, expected.length);
          const read = (selector: string) =>
            page.locator(selector).allTextContents();
          assertEquals(await read("li"), expected);
          assertEquals(await read("output"), ["25", "1", "1", "1"]);
          assertEquals(await read("#error"), [""]);
          await page.screenshot({ path: `dist/screenshots/queue-${name}.png` });
          await page.close();
        }
      }),
  );
});
