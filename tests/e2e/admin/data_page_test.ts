/** Uses the Data page of the dashboard in a browser. */
import { assert, assertEquals } from "@std/assert";
import axe from "axe-core";
import { it } from "node:test";
import type { Page } from "playwright-core";
import * as z from "zod";
import { defineMachine, Table } from "@balsa/raft";
import { adminApp } from "@balsa/raft/admin";
import { startTestCluster } from "@balsa/raft/testing";
import { newQueue } from "../../../examples/job_queue/machine.ts";
import { TOKEN } from "../../support/admin/cluster.ts";
import { defineLinks } from "../../support/machines/define/links.ts";
import { newMails } from "../../support/machines/define/mails.ts";
import {
  confirm,
  NEEDS_BROWSER,
  submit,
  useBrowser,
} from "../../support/e2e/browser.ts";
import { until } from "../../support/waiting.ts";

const { open } = useBrowser();

function drive(page: Page) {
  return {
    click: (name: string) => page.getByRole("button", { name }).first().click(),
    see: (text: string) =>
      page.locator("#data, dialog").getByText(text).waitFor(),
    capture: (name: string) =>
      page.screenshot({
        path: `dist/screenshots/data-${name}.png`,
        fullPage: true,
      }),
  };
}

async function assertAccessible(page: Page): Promise<void> {
  await page.evaluate(axe.source);
  assertEquals(
    await page.evaluate("axe.run().then((it) => it.violations)"),
    [],
  );
}

it(
  "an operator browses, calls and repairs on the Data page",
  NEEDS_BROWSER,
  async () => {
    await using cluster = await startTestCluster(defineLinks(1));
    const { commands, queries } = cluster.member(1);
    const slugs = Array.from({ length: 22 }, (_, at) => `post-${at + 10}`);
    await commands.add({
      ...Object.fromEntries(
        slugs.map((it) => [it, `https://blog.example/${it}`]),
      ),
      evil: `<img src=x onerror=alert(1)>\u202e${"x".repeat(400)}`,
    });
    for (const ms of [0, 86_400_000]) await commands.schedule(ms);
    for (const id of [2, 3]) adminApp(cluster.member(id));
    await using server = Deno.serve(
      { hostname: "127.0.0.1", port: 0, onListen() {} },
      adminApp(cluster.member(1), { token: TOKEN, anonymous: "read" }).fetch,
    );
    await using page = await open(`http://127.0.0.1:${server.addr.port}/`);
    const { capture, click, see } = drive(page);

    await page.getByRole("link", { name: "Data" }).click();
    await page.locator("#token input").fill(TOKEN);
    await confirm(page);
    await see("<img src=x onerror=alert(1)>\\u202e");
    await capture("rows");
    await click("Next");
    await see("21–23 of 23");
    await page.getByLabel("Key prefix").fill("post-3");
    await click("Refresh");
    await see("1–2 of 2");

    await click('Edit links["post-30"]');
    await page.getByLabel("Value as JSON").fill('{ "url": 7 }');
    await submit(page);
    await see("Invalid row");
    await capture("edit");
    await page.getByLabel("Value as JSON").fill('{ "url": "fixed" }');
    await confirm(page);
    await page.getByRole("cell", { name: '"fixed"', exact: true }).waitFor();

    await click('Delete links["post-31"]');
    await commands.add({ "post-31": "newer" });
    await submit(page);
    await see("has been changed");
    await click("Close");
    await see('"newer"');
    await click('Delete links["post-31"]');
    await confirm(page);
    assertEquals(await queries.get("post-31"), undefined);

    await page.getByLabel("Input as JSON").fill('{"a": 1,\n"a": 2}');
    await click("Run");
    await see('the field "a" is repeated');
    await page.getByLabel("Input as JSON").fill("123456789012345671");
    await click("Run");
    await see("would become 123456789012345660");
    await page.getByLabel("Input as JSON").fill('"post-10"');
    await click("Run");
    await see('"url": "https://blog.example/post-10"');
    await click("Timers");
    await see("The mail server is offline");
    await capture("timers");
    await assertAccessible(page);
    for (const action of ["Retry", "Cancel"]) {
      await click(`${action} timer`);
      await confirm(page);
    }
    await see("1–1 of 1");

    await page.emulateMedia({ colorScheme: "dark" });
    await page.setViewportSize({ width: 390, height: 700 });
    await click("Fields");
    await page.getByLabel("Input as JSON").fill("");
    await page.locator("#call select").selectOption("connect (command)");
    await click("Run");
    await confirm(page);
    await see("true");
    await capture("phone");
  },
);

it(
  "an operator uses an index, acts for a user and manages tasks",
  NEEDS_BROWSER,
  async () => {
    await using cluster = await startTestCluster(newMails);
    const { commands } = cluster.member(1);
    await commands.put(Array.from({ length: 50 }, (_, at) => [
      [at < 45 ? "acme" : "globex", at],
      { to: `user${at}@example.com`, isSent: at % 2 === 1 },
    ]));
    const aborted = Promise.withResolvers<void>();
    let isFull = true;
    for (const member of cluster.members) {
      if (member.id > 1) adminApp(member);
      void member.work({
        sendMail(to, { signal }) {
          if (to.startsWith("bob")) {
            signal.addEventListener("abort", () => aborted.resolve());
            return aborted.promise.then(() => false);
          }
          if (isFull) throw new Error("The mailbox is full");
          return true;
        },
      });
    }
    await commands.send("ada@example.com");
    await commands.send("bob@example.com");
    await commands.remind();
    await using server = Deno.serve(
      { hostname: "127.0.0.1", port: 0, onListen() {} },
      adminApp(cluster.member(1), { insecure: true }).fetch,
    );
    await using page = await open(`http://127.0.0.1:${server.addr.port}/#data`);
    const { capture, click, see } = drive(page);

    await page.getByLabel("Index").selectOption("bySent");
    await page.getByPlaceholder("[key[0], isSent]").fill('["acme", true]');
    await click("Refresh");
    await see("1–20 of 22");
    await click("Next");
    await see("21–22 of 22");
    await click('Edit mails[["acme",43]]');
    await page.getByLabel("Value as JSON").fill('{"to":"x","isSent":false}');
    await confirm(page);
    await see("21–21 of 21");
    await page.getByLabel("Act for user").fill("ada");
    await page.locator("#call select").selectOption("sign (command)");
    await click("Run");
    await see('Run sign as "ada"');
    await confirm(page);
    await see('"caller": "ada"');
    await capture("index");
    await assertAccessible(page);
    await page.getByLabel("First values").fill("[1, 2, 3]");
    await click("Refresh");
    await see("at most 2 values");

    await page.locator("#call select").selectOption("whoami (query)");
    await click("Run");
    await page.locator("#result", { hasText: /^"ada"$/ }).waitFor();
    await click("Timers");
    await see("The mailbox is full");
    await see("running");
    await page.getByRole("heading", { name: "needs attention" }).waitFor();
    await capture("tasks");
    await page.setViewportSize({ width: 390, height: 700 });
    await capture("tasks-phone");
    const running = page.getByRole("row", { name: "running" });
    assertEquals(await running.getByRole("button").allInnerTexts(), ["Cancel"]);
    await running.getByRole("button").click();
    await confirm(page);
    await aborted.promise;
    isFull = false;
    await click("Retry task");
    await confirm(page);
    await until(async () => await cluster.member(1).queries.reports() === 1);
  },
);

it("the Data page shows properties as columns", NEEDS_BROWSER, async () => {
  const text = "The printer on the second floor jams on every third page. "
    .repeat(12);
  const markup = "<img src=x onerror=alert(1)>";
  const at = new Date(0);
  const numbers = Array.from({ length: 500 }, (_, at) => at);
  const tables: Record<string, unknown[]> = {
    tickets: [
      { title: "Paper jam", body: text, open: true, by: { id: 7 } },
      { title: "New laptop", body: "Mine is slow.", open: false, by: null },
      { title: "Badge", open: true, by: { id: 9 } },
    ],
    mixed: [{ length: 1, at }, "text", null, [1], at, {}, { $date: "x" }],
    scalars: [0, "0"],
    hostile: [
      { key: 1, constructor: 2, "": 3 },
      { [`${markup}\u202e`]: markup, ["n".repeat(999)]: "\u202e" },
    ],
    many: [
      Object.fromEntries(numbers.map((it) => [`p${it}`, it])),
      { a: 1 },
      { a: 2 },
    ],
  };
  await using cluster = await startTestCluster(defineMachine({
    state: Object.fromEntries(
      Object.keys(tables).map((
        name,
      ) => [name, new Table({ key: z.int(), row: z.unknown() })]),
    ),
    commands: {
      fill: {
        run(state) {
          for (const [name, rows] of Object.entries(tables)) {
            rows.forEach((row, key) => state[name]?.set(key, row));
          }
        },
      },
    },
  }));
  await cluster.member(1).commands.fill();
  for (const id of [2, 3]) adminApp(cluster.member(id));
  await using server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen() {} },
    adminApp(cluster.member(1), { insecure: true }).fetch,
  );
  await using page = await open(`http://127.0.0.1:${server.addr.port}/#data`);
  const { capture, click, see } = drive(page);
  /** Returns the headings and cells between the version and the actions. */
  const read = async (name: string) => {
    await click(name);
    await page.getByRole("heading", { name }).waitFor();
    const rows = await page.getByRole("row").all();
    return await Promise.all(
      rows.map(async (row) =>
        (await row.locator("th, td").allTextContents()).slice(2, -1)
      ),
    );
  };

  assertEquals(await read("scalars"), [["value"], ["0"], ['"0"']]);
  assertEquals(await read("mixed"), [
    ["length", "at", "$$date", "other"],
    ["1", at.toJSON(), "", ""],
    ...['"text"', "null", "[1]", at.toJSON(), "{}"].map((
      it,
    ) => ["", "", "", it]),
    ["", "", '"x"', ""],
  ]);
  assertEquals(await read("hostile"), [
    [
      '"key"',
      "constructor",
      '""',
      `"${markup}\\u202e"`,
      `${"n".repeat(40)}… show all`,
    ],
    ["1", "2", "3", "", ""],
    ["", "", "", `"${markup}"`, '"\\u202e"'],
  ]);
  await capture("hostile");
  const [headings] = await read("many");
  assertEquals(headings, [
    ...numbers.slice(0, 19).map((it) => `p${it}`),
    "a",
    "other",
  ]);
  await capture("many");
  await page.getByRole("link", { name: "show all" }).click();
  await see('"p499":499}');

  assertEquals(await read("tickets"), [
    ["title", "body", "open", "by"],
    ['"Paper jam"', `"${text.slice(0, 119)}… show all`, "true", '{"id":7}'],
    ['"New laptop"', '"Mine is slow."', "false", "null"],
    ['"Badge"', "", "true", '{"id":9}'],
  ]);
  await assertAccessible(page);
  for (const width of [1280, 390]) {
    await page.setViewportSize({ width, height: 700 });
    await capture(`columns-${width}`);
    const box = await page.getByRole("cell", { name: "printer" }).boundingBox();
    assert(box !== null && box.width > 2 * box.height, "The text is squeezed");
    assertEquals(
      await page.evaluate("document.documentElement.scrollWidth"),
      width,
    );
  }
  await page.getByRole("link", { name: "show all" }).click();
  await see(text);
});

it("the Data page suits the job queue", NEEDS_BROWSER, async () => {
  await using cluster = await startTestCluster(newQueue);
  const { commands, queries } = cluster.member(1);
  const family = "👩‍👩‍👧";
  const bodies = [family.repeat(20), "Send the invoice to Ada. ".repeat(9)];
  for (let at = 0; at < 22; at++) {
    await commands.add({ body: bodies[at] ?? `Resize photo ${at}` });
  }
  await commands.claim({ visibilityMs: 3_600_000 });
  for (const id of [2, 3]) adminApp(cluster.member(id));
  await using server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen() {} },
    adminApp(cluster.member(1), { insecure: true }).fetch,
  );
  await using page = await open(`http://127.0.0.1:${server.addr.port}/#data`);
  const { capture, click, see } = drive(page);
  const focused = (selector: string) =>
    page.locator(`${selector}:focus`).waitFor();

  await page.setViewportSize({ width: 1_280, height: 700 });
  await see(`"${family.repeat(14)}… show all`);
  await capture("jobs");
  const overflow = "rows.scrollWidth - rows.clientWidth";
  assertEquals(await page.evaluate(overflow), 0);

  await page.getByRole("link", { name: "show all" }).first().press("Enter");
  await focused("#rows tr:first-child button");
  await page.locator("#next").press("Enter");
  await see("21–22 of 22");
  await focused("#previous");
  await page.getByRole("button", { name: "Edit" }).first().click();
  const editor = page.getByLabel("Value as JSON");
  const job = JSON.parse(await editor.inputValue());
  await editor.fill("{");
  await submit(page);
  await focused("#confirm:enabled");
  await editor.fill(JSON.stringify({ ...job, body: "edited" }));
  await confirm(page);
  await page.getByRole("cell", { name: "edited" }).waitFor();
  await focused(`[aria-label="Edit jobs[${job.id}]"]`);
  await page.getByRole("button", { name: "Delete" }).last().click();
  await confirm(page);
  await see("21–21 of 21");
  await focused(`[aria-label="Delete jobs[${job.id}]"]`);
  await click("Delete");
  await confirm(page);
  await see("1–20 of 20");
  await focused("#data *");
  await click("Timers");
  await page.getByRole("heading", { name: "Timers" }).waitFor();
  await focused("#tables [aria-current=true]");
  assertEquals(await page.evaluate(overflow), 0);

  await click("jobs");
  await page.getByLabel("Key prefix").fill("invoice");
  await click("Refresh");
  await see("only a whole key, because the keys are numbers");
  await capture("miss");
  await page.getByLabel("Index").selectOption("byStatus");
  await page.getByLabel("First values").fill("rea");
  await click("Refresh");
  await see("finds only whole values, in the order [status, id]");
  const [[id] = []] = (await queries.list({ status: "ready" })).entries;
  await page.getByLabel("First values").fill(`[ready, ${id}]`);
  await click("Refresh");
  await see("1–1 of 1");
});
