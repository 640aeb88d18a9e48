/** Tests the live page of the compiled job queue in a browser. */
import { describe, it } from "node:test";
import { type ClientFor, connect } from "@balsa/raft/client";
import {
  assert,
  assertEquals,
  assertMatch,
  assertNotEquals,
} from "@std/assert";
import type { Page, Request } from "playwright-core";
import type { newQueue } from "../../../../examples/job_queue/machine.ts";
import { decodeCbor } from "../../../../src/codec/cbor.ts";
import { present } from "../../../support/present.ts";
import { NEEDS_BROWSER, useBrowser } from "../../../support/e2e/browser.ts";
import { withCluster } from "../../../support/e2e/examples/job_queue/operator.ts";

const { open } = useBrowser();

/** A page, and what it has done so far. */
interface Tab {
  readonly page: Page;
  /** The origin of each response to a request for live queries. */
  readonly streams: string[];
  /** Each number of ready jobs that it has shown. */
  readonly shown: number[];
}

/** The client sends CBOR, in which each input is encoded separately. */
function bodyOf(request: Request) {
  const bytes = request.postDataBuffer();
  return bytes && decodeCbor(bytes) as {
    type: string;
    calls: { name: string; idempotencyKey: string; input: Uint8Array }[];
  };
}

function isLive(request: Request): boolean {
  return bodyOf(request)?.type === "live";
}

/** Opens the page at `url`, and makes `liveUrl` serve its live queries at first. */
async function openTab(url: string, liveUrl: string): Promise<Tab> {
  const page = await open("about:blank");
  const tab: Tab = { page, streams: [], shown: [] };
  page.on("response", (response) => {
    const { origin } = new URL(response.url());
    if (isLive(response.request()) && response.ok()) tab.streams.push(origin);
  });
  await page.route(
    ({ origin }) => origin !== liveUrl,
    (route) => isLive(route.request()) ? route.abort() : route.continue(),
  );
  await page.goto(url);
  await see(page, "#ready", "0");
  // While it intercepts requests, Playwright answers CORS preflights itself.
  await page.unrouteAll();
  await page.exposeFunction("record", (n: number) => tab.shown.push(n));
  await page.evaluate(`new MutationObserver(() => record(Number(ready.value)))
    .observe(ready, { childList: true, characterData: true, subtree: true })`);
  return tab;
}

function see(page: Page, id: string, text: string): Promise<void> {
  return page.locator(id, { hasText: new RegExp(`^${text}$`) }).waitFor();
}

function capture(page: Page, name: string): Promise<unknown> {
  return page.screenshot({ path: `dist/screenshots/queue-${name}.png` });
}

/** The job is added, but the page sees a failure, and its user tries again. */
async function addAfterFailure(page: Page, queue: ClientFor<typeof newQueue>) {
  await page.route("**/rpc/v1", async (route) => {
    const call = bodyOf(route.request())?.calls[0];
    if (call?.name !== "add") return await route.continue();
    const { idempotencyKey, input } = call;
    await queue.commands.add(decodeCbor(input) as { body: string }, {
      idempotencyKey,
    });
    await route.fulfill({ status: 403 });
  });
  await press(page, "#add");
  await page.getByRole("alert").getByText("403").waitFor();
  await page.unrouteAll();
  await press(page, "#add");
}

async function press(page: Page, id: string): Promise<void> {
  await page.locator(id).click();
  await page.locator(`${id}:focus:not([aria-disabled=true])`).waitFor();
}

describe("the live page of the job queue", () => {
  it(
    "says that no job is ready, and leaves a later job alone",
    NEEDS_BROWSER,
    () =>
      withCluster({}, async ({ operator, servers }) => {
        await operator.grow(servers.all.slice(0, 3));
        const { url } = present(servers.members[0]);
        const queue = connect<typeof newQueue>(`${url}/rpc`);
        for (const [done, button] of ["#finish", "#abandon"].entries()) {
          const page = await open(url);
          await press(page, button);
          await see(page, "#error", "No job is ready. Add one first.");
          await queue.commands.add({ body: "later" });
          await see(page, "#ready", "1");
          assertEquals(await page.locator("#error").innerText(), "");
          const stats = await queue.queries.stats();
          assertEquals(stats, { ready: 1, claimed: 0, dead: 0, done });
          await press(page, "#finish");
          await see(page, "#done", `${done + 1}`);
          assertEquals(await page.locator("#error").innerText(), "");
          await page.close();
        }
      }),
  );

  it(
    "refuses an empty job, keeps the focus, and removes outdated errors",
    NEEDS_BROWSER,
    () =>
      withCluster({}, async ({ operator, servers }) => {
        await operator.grow(servers.all.slice(0, 3));
        const { url } = present(servers.members[0]);
        const queue = connect<typeof newQueue>(`${url}/rpc`);
        await using page = await open(url);
        for (const [ready, body] of ["", "  "].entries()) {
          await page.getByLabel("Job").fill(body);
          await press(page, "#add");
          await see(page, "#error", ".*must not be empty");
          // Other users' jobs do not make this error outdated.
          await queue.commands.add({ body: "other" });
          await see(page, "#ready", `${ready + 1}`);
          await see(page, "#error", ".*must not be empty");
          await capture(page, "empty");
          await page.getByLabel("Job").fill("mine");
          assertEquals(await page.locator("#error").innerText(), "");
        }

        // A button ignores clicks until its command has finished.
        await page.evaluate("finish.click(); finish.click()");
        await see(page, "#done", "1");
        await press(page, "#add");
        const stats = await queue.queries.stats();
        assertEquals(stats, { ready: 2, claimed: 0, dead: 0, done: 1 });

        await servers.kill(servers.members.map(({ id }) => id));
        await press(page, "#finish");
        await page.locator("#outage").waitFor();
        await capture(page, "unreachable");
        for (const text of await page.getByRole("alert").allInnerTexts()) {
          assertMatch(text, /No member responds/);
        }
        for (const server of servers.all.slice(0, 3)) servers.start(server);
        await page.locator("#outage").waitFor({ state: "hidden" });
        assertEquals(await page.locator("#error").innerText(), "");
      }),
  );

  it(
    "never goes back in time across a kill -9 of the leader that serves it",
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
        const tabs = [
          await openTab(leader.url, leader.url),
          await openTab(follower.url, leader.url),
        ] as const;
        const [{ page: orphan }, { page: other }] = tabs;

        const lines: string[] = [];
        const add = async (count: number) => {
          while (count-- > 0) {
            const body = `resize ${lines.length + 1}.png`;
            const id = await queue.commands.add({ body, maxAttempts: 1 });
            lines.push(`${id}: ${body}`);
          }
        };
        await add(5);
        for (const { page, streams } of tabs) {
          await see(page, "#ready", "5");
          assertEquals(streams, [leader.url]);
        }
        await capture(orphan, "before");
        await add(2);
        await Promise.all([
          add(20),
          servers.kill([leader.id]).then(() => capture(orphan, "during")),
        ]);
        for (const { page, shown, streams } of tabs) {
          await see(page, "#ready", "27");
          assertNotEquals(streams.at(-1), leader.url);
          assertEquals(shown, shown.toSorted((a, b) => a - b));
          assert(shown.includes(5));
        }

        // Without a quorum, the live queries end, and the page starts them again.
        await servers.kill([follower.id]);
        for (const { page } of tabs) await page.locator("#outage").waitFor();
        await capture(orphan, "no-quorum");
        servers.start(leader);
        for (const { page } of tabs) {
          await page.locator("#outage").waitFor({ state: "hidden" });
        }

        await press(orphan, "#finish");
        await press(other, "#abandon");
        await see(other, "#dead", "1");
        await addAfterFailure(other, queue);
        await queue.commands.claim({ visibilityMs: 3_600_000 });

        await other.setViewportSize({ width: 360, height: 740 });
        await other.emulateMedia({ colorScheme: "dark" });
        for (
          const [name, page] of Object.entries({ after: orphan, phone: other })
        ) {
          await see(page, "#ready", "25");
          await see(page, "#dead", "1");
          await see(page, "#claimed", "1");
          await see(page, "#jobs", `${lines[3]}[^]*`);
          const read = (selector: string) =>
            page.locator(selector).allInnerTexts();
          assertEquals(await read("#jobs"), [lines.slice(3, 13).join("\n")]);
          assertEquals(await read("output"), ["25", "1", "1", "1"]);
          assertEquals(await read("#error"), [""]);
          await capture(page, name);
          await page.close();
        }
      }),
  );
});
