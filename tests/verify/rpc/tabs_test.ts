/** Ten tabs share the six connections that a browser opens over HTTP/1.1. */
import { execFileSync } from "node:child_process";
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { Hono } from "hono";
import type { Page } from "playwright-core";
import { rpcApp } from "../../../src/rpc/mod.ts";
import { startTestCluster } from "../../../src/testing/mod.ts";
import { listen } from "../../support/admin/listener/servers.ts";
import { NEEDS_BROWSER, useBrowser } from "../../support/e2e/browser.ts";
import { newInbox } from "../../support/rpc/inbox.ts";
import { sleep } from "../../support/waiting.ts";

const { browser } = useBrowser();

const PAGE = `<!doctype html><script type="module">
import { connect } from "/client.js";
const client = connect("/rpc");
Object.assign(window, { client, events: [], inbox: [], caller: [] });
const keep = async (list, items) => { for await (const it of items) list.push(it); };
keep(events, client.watch());
keep(inbox, client.live.inbox("a"));
keep(caller, client.live.caller());
</script>`;

interface Tabs {
  readonly tabs: readonly Page[];
  /** The streams that the server is sending. */
  readonly openCount: () => number;
}

async function withTabs(setUp: string, use: (it: Tabs) => Promise<void>) {
  const script = execFileSync(Deno.execPath(), [
    ...["bundle", "--quiet", "--platform=browser", "src/rpc/client/mod.ts"],
  ], { encoding: "utf8" });
  const cluster = await startTestCluster(newInbox, { size: 1 });
  const rpc = rpcApp(cluster.member(1), {
    expose: ["put", "inbox", "caller", "$watch"],
    authorize: () => "ada",
  });
  let [openCount, feedCount] = [0, 0];
  const app = new Hono()
    .use("/rpc/v1", async (c, next) => {
      await next();
      if (c.res.headers.get("content-type") !== "text/event-stream") return;
      const { readable, writable } = new TransformStream();
      openCount++;
      if (c.req.method === "GET" && !c.req.query("after")) feedCount++;
      c.res.body?.pipeTo(writable).catch(() => {}).then(() => openCount--);
      c.res = new Response(readable, c.res);
    })
    .route("/rpc", rpc)
    .get("/", (c) => c.html(PAGE))
    .get(
      "/client.js",
      (c) => c.body(script, 200, { "content-type": "text/javascript" }),
    );
  const server = await listen(app.fetch);
  // Only the pages of one context share connections and locks.
  const context = await browser().newContext();
  try {
    context.setDefaultTimeout(60_000);
    await context.addInitScript(setUp);
    const tabs: Page[] = [];
    while (tabs.length < 10) {
      const tab = await context.newPage();
      tabs.push(tab);
      await tab.goto(`http://127.0.0.1:${server.address.port}/`);
    }
    await allShow(tabs, "inbox.length > 0");
    await until(() => feedCount >= tabs.length);
    await use({ tabs, openCount: () => openCount });
  } finally {
    await context.close();
    await cluster.stop();
    await server.close(0);
  }
}

async function until(condition: () => boolean): Promise<void> {
  for (let polls = 0; !condition(); polls++) {
    if (polls === 600) throw new Error(`Cannot reach ${condition}`);
    await sleep(100);
  }
}

async function allShow(tabs: readonly Page[], condition: string) {
  const options = { polling: 100 };
  await Promise.all(
    tabs.map((it) => it.waitForFunction(condition, 0, options)),
  );
}

/** Each tab sends one command. */
async function write(tabs: readonly Page[]): Promise<void> {
  for (const [at, tab] of tabs.entries()) {
    await tab.evaluate(`client.commands.put([["a"], ${at}, "${at}"])`);
  }
}

async function assertComplete(tabs: readonly Page[]): Promise<void> {
  await allShow(tabs, "events.length >= 10 && inbox.at(-1).length === 10");
  for (const tab of tabs) {
    const events = await tab.evaluate("events.map((it) => it.event).join('')");
    assertEquals(events, "0123456789");
    const sizes = await tab.evaluate<number[]>("inbox.map((it) => it.length)");
    assertEquals(sizes, [...new Set(sizes)].sort((a, b) => a - b));
    assertEquals(await tab.evaluate("caller"), ["ada"]);
  }
}

/** A headless browser reports every tab as visible. */
async function setVisibility(tabs: readonly Page[], value: string) {
  for (const tab of tabs) {
    await tab.evaluate(`
      Object.defineProperty(document, "visibilityState", { value: "${value}", configurable: true });
      document.dispatchEvent(new Event("visibilitychange"));`);
  }
}

describe("Ten tabs, each with a feed and two live queries,", () => {
  const SET_UPS = {
    "with Web Locks": "",
    "without Web Locks": "delete Navigator.prototype.locks",
  };
  for (const [name, setUp] of Object.entries(SET_UPS)) {
    it(
      `get all calls and updates ${name}`,
      NEEDS_BROWSER,
      () =>
        withTabs(setUp, async ({ tabs }) => {
          await write(tabs);
          await assertComplete(tabs);
        }),
    );
  }

  it(
    "hold no stream while hidden, and catch up when shown",
    NEEDS_BROWSER,
    () =>
      withTabs("", async ({ openCount, tabs }) => {
        await allShow(tabs, "caller.length > 0");
        await setVisibility(tabs, "hidden");
        await until(() => openCount() === 0);
        await write(tabs);
        await allShow(tabs, "events.length === 0 && inbox.length === 1");
        await setVisibility(tabs, "visible");
        await assertComplete(tabs);
      }),
  );
});
