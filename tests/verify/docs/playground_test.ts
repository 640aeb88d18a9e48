/** Tests the built playground in a browser. */
import { assert, assertEquals, assertNotEquals } from "@std/assert";
import axe from "axe-core";
import { serveStatic } from "@hono/node-server/serve-static";
import { Hono } from "hono";
import { after, before, describe, it } from "node:test";
import type { Locator, Page } from "playwright-core";
import { buildPlayground } from "../../../tools/build_playground.ts";
import { NEEDS_BROWSER, useBrowser } from "../../support/e2e/browser.ts";

/** A paused run in which S1 leads. */
const ELECTED = "seed=1&size=3&rules=balsa&do=0.campaign.1&t=1000";

const browser = useBrowser();
let root: string;
let server: Deno.HttpServer<Deno.NetAddr>;

function open(fragment: string): Promise<Page> {
  return browser.open(
    `http://127.0.0.1:${server.addr.port}/playground/#${fragment}`,
  );
}

function button(page: Page, name: string | RegExp): Locator {
  return page.getByRole("button", { name, exact: true });
}

async function playUntil(page: Page, expected: Locator): Promise<void> {
  await page.getByLabel("Speed").selectOption("Real time");
  await button(page, "Play").click();
  await expected.waitFor();
  await button(page, "Pause").click();
}

describe("The playground", () => {
  before(async () => {
    root = await Deno.makeTempDir();
    await buildPlayground(`${root}/playground`);
    const app = new Hono().use(serveStatic({ root }));
    server = Deno.serve(
      { hostname: "127.0.0.1", port: 0, onListen() {} },
      app.fetch,
    );
  });
  after(async () => {
    await server.shutdown();
    await Deno.remove(root, { recursive: true });
  });

  it(
    "plays automatically, and starts a run with different settings",
    NEEDS_BROWSER,
    async () => {
      await using page = await open("");
      await page.getByLabel("Size").selectOption("7 members");
      await button(page, "S1 term 1 leader").waitFor();
      await button(page, "New run").click();
      await button(page, /^S7 /).waitFor();
    },
  );

  it(
    "writes, adds a member, fails over and replays all this from a link",
    NEEDS_BROWSER,
    async () => {
      await using page = await open(ELECTED);
      await button(page, "Write").click();
      await button(page, "Add member").click();
      await playUntil(page, button(page, "S4 term 1 follower"));
      await page.getByText(/x=1 via S1 committed \(index \d\)/).waitFor();
      await button(page, "Crash").click();
      await playUntil(page, button(page, /^S[234] term \d+ leader/));
      await button(page, "Restart").click();
      await page.getByRole("row", { name: /^S1/ }).getByRole("cell", {
        name: "x=1",
        exact: true,
      }).waitFor();

      await button(page, "Share").click();
      await page.getByRole("status").getByText(/link/i).waitFor();
      const shown = await page.locator(".panels").ariaSnapshot();
      await page.reload();
      assertEquals(await page.locator(".panels").ariaSnapshot(), shown);
    },
  );

  it(
    "drops a message and cuts a link with the keyboard",
    NEEDS_BROWSER,
    async () => {
      await using page = await open(ELECTED);
      await button(page, "Write").press("Enter");
      await button(page, "appendEntries from S1 to S2").press("Enter");
      await page.getByLabel("Inspector").getByText("x=1 (term 1)").waitFor();
      await button(page, "Drop message").press("Enter");
      await button(page, "appendEntries from S1 to S2, lost").waitFor();
      await button(page, /^S3 /).press("Space");
      await button(page, "Cut link to S1").press("Enter");
      await button(page, "appendEntries from S1 to S3, lost").waitFor();
      await page.locator(".link.cut").click();
      await page.locator(".link.cut").waitFor({ state: "detached" });
    },
  );

  it("rewinds, steps and branches from the past", NEEDS_BROWSER, async () => {
    await using page = await open(ELECTED.replace("&t", "_550.crash.1&t"));
    await button(page, "S1 term 1 crashed").waitFor();
    const slider = page.getByRole("slider");
    await slider.fill("300");
    await button(page, "S1 term 1 leader").waitFor();
    await button(page, "Step").click();
    await page.getByText("0.300 s").waitFor({ state: "detached" });
    assert(Number(await slider.inputValue()) > 300);
    await button(page, "Write").click();
    await playUntil(page, page.getByText("x=1 via S1 committed"));
    await button(page, "Share").click();
    await page.waitForURL(/do=0\.campaign\.1_3\d\d\.write\.1&/);
  });

  it(
    "narrates Figure 8, and lets the visitor change its ending",
    NEEDS_BROWSER,
    async () => {
      await using page = await open(ELECTED);
      await button(page, "Figure 8").click();
      await page.getByLabel("Speed").selectOption("Real time");
      for (const name of ["(a)", "(b)", "(c)", "(d)"]) {
        await button(page, "Next").click();
        await page.getByRole("heading", { name }).waitFor();
      }
      await button(page, "Back").click();
      await page.getByLabel("x=1, term 2, uncommitted").nth(2).waitFor();
      await button(page, "Take over").click();
      await page.getByLabel("x=1, term 2, committed").nth(2).waitFor();
    },
  );

  it(
    "opens a scenario at its very start, and drops the link on leaving",
    NEEDS_BROWSER,
    async () => {
      await using page = await open("scenario=election&t=0");
      await page.getByText("0.000 s").waitFor();
      await button(page, "Sandbox").click();
      await page.waitForURL(({ hash }) => hash === "");
    },
  );

  it(
    "explains a damaged link and opens the sandbox",
    NEEDS_BROWSER,
    async () => {
      await using page = await open("seed=<b>");
      await page.getByRole("alert").getByText('found "<b>"').waitFor();
      await button(page, /^S5 /).waitFor();
    },
  );

  it(
    "prefers the site's theme to the system's",
    NEEDS_BROWSER,
    async () => {
      await using page = await open(ELECTED);
      const colour = () =>
        page.evaluate("getComputedStyle(document.body).color");
      const light = await colour();
      await page.emulateMedia({ colorScheme: "dark" });
      assertNotEquals(await colour(), light);
      await page.evaluate(
        "localStorage['vitepress-theme-appearance'] = 'light'",
      );
      await page.reload();
      assertEquals(await colour(), light);
    },
  );

  it(
    "follows the accessibility rules on a desktop and on a phone",
    NEEDS_BROWSER,
    async () => {
      for (
        const [width, link] of [
          [1280, "scenario=figure8&t=1900"],
          [340, ELECTED],
        ] as const
      ) {
        await using page = await open(link);
        await page.setViewportSize({ width, height: 800 });
        await button(page, "Play").waitFor();
        await page.evaluate(axe.source);
        for (const colorScheme of ["light", "dark"] as const) {
          await page.emulateMedia({ colorScheme });
          const found = await page.evaluate(`axe.run().then((result) =>
          result.violations.flatMap(({ id, nodes }) =>
            nodes.map(({ html }) => id + ": " + html)))`);
          assertEquals(found, []);
        }
        assert(
          await page.evaluate<number>("document.body.scrollWidth") <= width,
        );
      }
    },
  );
});
