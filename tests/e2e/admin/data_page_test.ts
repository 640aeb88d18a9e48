/** Uses the Data page of the dashboard in a browser. */
import { assertEquals } from "@std/assert";
import axe from "axe-core";
import { it } from "node:test";
import { adminApp } from "@balsa/raft/admin";
import { startTestCluster } from "@balsa/raft/testing";
import { TOKEN } from "../../support/admin/cluster.ts";
import { defineLinks } from "../../support/machines/define/links.ts";
import {
  confirm,
  NEEDS_BROWSER,
  useBrowser,
} from "../../support/e2e/browser.ts";

const { open } = useBrowser();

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
    const click = (name: string) =>
      page.getByRole("button", { name }).first().click();
    const see = (text: string) =>
      page.locator("#data, dialog").getByText(text).waitFor();
    const capture = (name: string) =>
      page.screenshot({
        path: `dist/screenshots/data-${name}.png`,
        fullPage: true,
      });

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
    await click("Continue");
    await see("Invalid row");
    await capture("edit");
    await page.getByLabel("Value as JSON").fill('{ "url": "fixed" }');
    await confirm(page);
    await see('{"url":"fixed"}');

    await click('Delete links["post-31"]');
    await commands.add({ "post-31": "newer" });
    await click("Continue");
    await see("has been changed");
    await click("Close");
    await see('{"url":"newer"}');
    await click('Delete links["post-31"]');
    await confirm(page);
    assertEquals(await queries.get("post-31"), undefined);

    await page.getByLabel("Input as JSON").fill('"post-10"');
    await click("Run");
    await see('"url": "https://blog.example/post-10"');
    await click("Timers");
    await see("The mail server is offline");
    await capture("timers");
    await page.evaluate(axe.source);
    assertEquals(
      await page.evaluate("axe.run().then((it) => it.violations)"),
      [],
    );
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
