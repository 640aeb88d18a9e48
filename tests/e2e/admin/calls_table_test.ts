/** Reads and sorts the dashboard's table of calls, in a browser. */
import { it } from "node:test";
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { adminApp } from "@balsa/raft/admin";
import { openDatabase } from "@balsa/raft/sqlite";
import { MemoryNetwork } from "@balsa/raft/testing";
import { TOKEN } from "../../support/admin/cluster.ts";
import { Hosts } from "../../support/catalog/hosts.ts";
import {
  enterToken,
  NEEDS_BROWSER,
  useBrowser,
} from "../../support/e2e/browser.ts";
import { newShop } from "../../support/machines/shop.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const { open } = useBrowser();
const limits = { timeoutMs: 60_000 };

function serve(member) {
  return Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen() {} },
    adminApp(member, { token: TOKEN, anonymous: "read" }).fetch,
  );
}

it(
  "the dashboard plots and sorts calls, and marks those near a limit",
  NEEDS_BROWSER,
  async () => {
    await using host = await new Hosts(1).startHost(1);
    const options = { group: 1, id: 1, members: [host.address], limits };
    const shop = await host.startGroup({ ...options, machine: newShop() });
    await using server = serve(shop);
    await using page = await open(`http://127.0.0.1:${server.addr.port}/`);
    await page.getByText("No calls.").waitFor();

    for (let id = 0; id < 20; id++) await shop.commands.add(id);
    await assertRejects(() => shop.commands.add(-1));
    await shop.queries.scan(2);
    await shop.queries.text(10 << 20);
    const rows = page.locator("#calls tbody tr");
    await page.locator("#calls .problem").getByText(/^Warning: \d+%$/)
      .waitFor();
    const names = () => rows.locator("td:first-child").allTextContents();
    await page.getByRole("button", { name: "Calls" }).click();
    assertEquals(await names(), ["text", "add", "scan"]);
    assertMatch(await rows.nth(1).innerText(), /^add\s+command\s+21\s+1\s/);
    await page.getByRole("button", { name: "Rows per call" }).click();
    assertEquals(await names(), ["text", "scan", "add"]);
    assertMatch(
      await rows.first().locator("path").last().getAttribute("d"),
      /^M\d+ 1\.0/,
    );
    await page.setViewportSize({ width: 360, height: 700 });
    assertEquals(
      await page.evaluate("document.documentElement.scrollWidth"),
      360,
    );
  },
);

it(
  "the dashboard shows statements as text, and only after the token",
  NEEDS_BROWSER,
  async () => {
    await using db = await openDatabase({
      id: 1,
      members: ["a:1"],
      directory: temporaryDirectory(),
      transport: new MemoryNetwork().transport(),
      log: false,
      limits,
    });
    await using server = serve(db.group);
    await using page = await open(`http://127.0.0.1:${server.addr.port}/`);
    await db.get(`SELECT 'secret' AS "<img src=x>"`);
    const name = page.locator("#calls td").first();
    await name.getByText("(all statements)").waitFor();
    await page.getByRole("button", { name: "Show statements" }).click();
    await enterToken(page, TOKEN);
    await name.getByText('SELECT ? AS "<img src=x>"').waitFor();
  },
);
