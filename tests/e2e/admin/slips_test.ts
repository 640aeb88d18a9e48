/** Makes an operator's slips on the dashboard, in a browser. */
import { assertEquals } from "@std/assert";
import { it } from "node:test";
import type { Locator, Page } from "playwright-core";
import { defineMachine, HandlerError } from "@balsa/raft";
import { adminApp } from "@balsa/raft/admin";
import { startTestCluster } from "@balsa/raft/testing";
import {
  confirm,
  NEEDS_BROWSER,
  submit,
  useBrowser,
} from "../../support/e2e/browser.ts";
import { defineLinks } from "../../support/machines/define/links.ts";

const { open } = useBrowser();
const LOCAL = { hostname: "127.0.0.1", port: 0, onListen() {} };

async function hold(page: Page, button: Locator, key: string): Promise<void> {
  await button.focus();
  // Each further `down` is a repeat.
  for (let count = 0; count < 4; count++) await page.keyboard.down(key);
  await page.keyboard.up(key);
}

/** Each of these opens the dialog, and goes on for too long. */
const SLIPS: Record<string, (page: Page, button: Locator) => Promise<void>> = {
  "held Enter": (page, button) => hold(page, button, "Enter"),
  "held Space": (page, button) => hold(page, button, "Space"),
  async "double Space"(page, button) {
    await button.press("Space");
    await page.keyboard.press("Space");
  },
  // At worst, the dialog opens with its button under the pointer.
  async "double click"(page, button) {
    await button.click();
    await page.locator("#confirm").click({ force: true });
  },
};

it("no slip confirms an action on either page", NEEDS_BROWSER, async () => {
  await using cluster = await startTestCluster(defineLinks(1));
  const { commands } = cluster.member(1);
  await commands.add({ post: "https://blog.example" });
  await commands.schedule(0);
  for (const id of [2, 3]) adminApp(cluster.member(id));
  const app = adminApp(cluster.member(1), { insecure: true });
  let posts = 0;
  await using server = Deno.serve(LOCAL, (request) => {
    if (request.method !== "POST") return app.fetch(request);
    posts++;
    return Response.json({});
  });
  await using page = await open(`http://127.0.0.1:${server.addr.port}/`);
  const tried: string[] = [];
  const tryAll = async (buttons: Locator) => {
    await buttons.first().waitFor();
    for (const button of await buttons.all()) {
      const name = await button.innerText();
      for (const [slip, make] of Object.entries(SLIPS)) {
        await make(page, button);
        assertEquals(posts, tried.length, `${slip} on ${name}`);
        await page.locator("#cancel").dispatchEvent("click");
      }
      // A deliberate confirmation works, also by keyboard.
      await button.press("Enter");
      await page.getByLabel("Yes, do this").press("Space");
      await page.keyboard.press("Enter");
      await page.getByRole("dialog").waitFor({ state: "hidden" });
      assertEquals(posts, tried.push(name));
    }
  };

  const follower = page.locator(".member", { hasText: "Follower" }).first();
  await follower.locator("summary").click();
  await tryAll(follower.getByRole("button"));
  await page.getByRole("link", { name: "Data" }).click();
  await tryAll(page.locator("#rows button"));
  await page.getByRole("button", { name: "Timers" }).click();
  await page.locator("#rows").getByText("The mail server is offline").waitFor();
  await tryAll(page.locator("#rows button"));
  await page.locator("#call select").selectOption("connect (command)");
  await tryAll(page.locator("#call button"));
  assertEquals(tried, [
    ...["Make leader", "Take snapshot", "Demote to learner", "Remove"],
    ...["Edit", "Delete", "Retry", "Cancel", "Run"],
  ]);
});

it(
  "Run takes effect once until its result arrives",
  NEEDS_BROWSER,
  async () => {
    await using cluster = await startTestCluster(defineMachine({
      state: { total: 0, isLocked: false },
      commands: {
        add: {
          run(state) {
            if (state.isLocked) throw new HandlerError("locked");
            return ++state.total;
          },
        },
        toggle: { run: (state) => void (state.isLocked = !state.isLocked) },
      },
      queries: { total: (state) => state.total },
    }));
    const { commands, queries } = cluster.member(1);
    for (const id of [2, 3]) adminApp(cluster.member(id));
    const app = adminApp(cluster.member(1), { insecure: true });
    /** These replace the responses to the next commands, which still run. */
    const losses: Response[] = [];
    await using server = Deno.serve(LOCAL, async (request) => {
      const response = await app.fetch(request);
      return request.method === "POST" && losses.shift() || response;
    });
    await using page = await open(`http://127.0.0.1:${server.addr.port}/#data`);
    const run = async () => {
      await page.locator("#call select").selectOption("add (command)");
      await page.getByRole("button", { name: "Run" }).click();
    };
    const fail = async (message: string) => {
      await submit(page);
      await page.locator("#outcome", { hasText: message }).waitFor();
    };
    const lose = (code: string, outcome: string) => {
      const error = { code, message: code, outcome };
      losses.push(Response.json({ error }, { status: 503 }));
      return fail(code);
    };
    const succeed = async (total: number) => {
      await confirm(page);
      const shown = await page.locator("#result").innerText();
      assertEquals([shown, await queries.total()], [`${total}`, total]);
    };

    await run();
    await lose("timeout", "unknown");
    await lose("noLeader", "notAppended");
    await succeed(1);

    await run();
    await succeed(2);

    await run();
    losses.push(new Response("Gateway timeout", { status: 504 }));
    await fail("504");
    await page.reload();
    await run();
    await page.getByText("This retries your last attempt").waitFor();
    await succeed(3);

    // A handler's error is a result, so the next attempt runs the handler again.
    await commands.toggle();
    await run();
    await fail("locked");
    await commands.toggle();
    await succeed(4);
  },
);
