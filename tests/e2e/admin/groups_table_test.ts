/** Sorts and searches the dashboard's table of groups, in a browser. */
import { it } from "node:test";
import { assertEquals, assertMatch } from "@std/assert";
import { defineMachine, Table } from "@balsa/raft";
import { adminApp } from "@balsa/raft/admin";
import { startCatalog } from "@balsa/raft/catalog";
import * as z from "zod";
import { addressOf, Hosts } from "../../support/catalog/hosts.ts";
import { NEEDS_BROWSER, useBrowser } from "../../support/e2e/browser.ts";

const { open } = useBrowser();

const HOSTILE = "<img src=x>/?#%\u202e";
const newMachine = defineMachine({
  state: { notes: new Table({ key: z.string(), row: z.string() }) },
  commands: {
    set: {
      input: z.string(),
      run: (state, text) => void state.notes.set("a", text),
    },
  },
});

it(
  "the dashboard sorts, searches and opens groups by name",
  NEEDS_BROWSER,
  async () => {
    await using host = await new Hosts(1).startHost(1);
    const catalog = await startCatalog(host, {
      members: [addressOf(1)],
      limits: { timeoutMs: 60_000 },
      newMachine,
    });
    await Promise.all(
      Array.from({ length: 100 }, (_, at) => catalog.create(`t${at}`)),
    );
    const names = ["1", "1000001", HOSTILE, "w".repeat(256)];
    for (const [at, name] of names.entries()) {
      await (await catalog.create(name)).commands.set(`owner ${at}`);
    }
    await catalog.get("t98")?.commands.set("x".repeat(50_000));
    for (let i = 0; i < 400; i++) {
      await catalog.get("t99")?.commands.set(
        `${i}`,
      );
    }
    // However slowly the browser starts, this rate must not decay to zero.
    const keepBusy = () => catalog.get("t99")?.commands.set("").catch(() => {});
    const timer = setInterval(keepBusy, 500);
    using _ = { [Symbol.dispose]: () => clearInterval(timer) };
    await using server = Deno.serve(
      { hostname: "127.0.0.1", port: 0, onListen() {} },
      adminApp(catalog, { insecure: true }).fetch,
    );
    await using page = await open(`http://127.0.0.1:${server.addr.port}/`);
    const rows = page.locator("#groups tbody tr");
    const top = () => rows.locator("td").first().textContent();
    await page.getByText("Showing 100 of 105. Groups with problems: 0")
      .waitFor();

    await catalog.get("t97")?.stop();
    await page.getByText("Groups with problems: 1").waitFor();
    assertMatch(
      await rows.first().innerText(),
      /^t97\s.*member 1 has stopped/s,
    );
    const sorted = [
      ["Size", "t98"],
      ["Writes/s", "t99"],
      ["Name", "(first group)"],
      ["Name", names[3]],
    ] as const;
    for (const [name, first] of sorted) {
      await page.locator("#groups").getByRole("button", { name }).click();
      assertEquals(await top(), first);
    }
    await page.setViewportSize({ width: 360, height: 700 });
    assertEquals(
      await page.evaluate("document.documentElement.scrollWidth"),
      360,
    );
    for (const [text, first] of [["1", "1"], ["STOPPED", "t97"]] as const) {
      await page.getByLabel("Search groups").fill(text);
      assertEquals(await top(), first);
    }
    assertEquals(await rows.count(), 1);

    await page.getByRole("link", { name: "Data" }).click();
    for (const [at, value] of names.entries()) {
      await page.locator("#data-group select").selectOption({ value });
      await page.locator("#rows").getByText(`owner ${at}`).waitFor();
    }
  },
);
