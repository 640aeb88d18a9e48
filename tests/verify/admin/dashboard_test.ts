/** Tests that the dashboard shows only what is true now, in a browser. */
import { assertEquals, assertNotMatch } from "@std/assert";
import { describe, it } from "node:test";
import type { Hono } from "hono";
import type { Page } from "playwright-core";
import { adminApp } from "@balsa/raft/admin";
import { startCatalog } from "@balsa/raft/catalog";
import { startTestCluster } from "@balsa/raft/testing";
import { newQueue } from "../../../examples/job_queue/machine.ts";
import { addressOf, Hosts } from "../../support/catalog/hosts.ts";
import {
  act,
  card,
  confirm,
  NEEDS_BROWSER,
  submit,
  useBrowser,
  verdict,
} from "../../support/e2e/browser.ts";

const { open } = useBrowser();
const LOCAL = { hostname: "127.0.0.1", port: 0, onListen() {} };
const OPEN = { insecure: true } as const;

/** Serves an admin app, and opens its dashboard. */
async function openDashboard(app: Hono, hash = "") {
  const server = Deno.serve(LOCAL, app.fetch);
  const page = await open(`http://127.0.0.1:${server.addr.port}/${hash}`);
  return {
    page,
    see: (selector: string, hasText: string | RegExp) =>
      page.locator(selector, { hasText }).first().waitFor(),
    click: (name: string) =>
      page.getByRole("button", { name, exact: true }).click(),
    async [Symbol.asyncDispose]() {
      await page.close();
      await server.shutdown();
    },
  };
}

/** Starts three members, and returns the admin app of the first one. */
async function startQueue() {
  const cluster = await startTestCluster(newQueue);
  for (const id of [2, 3]) adminApp(cluster.member(id));
  return Object.assign(cluster, { app: adminApp(cluster.member(1), OPEN) });
}

/** Delays the next matching request until the returned function is called. */
async function delay(page: Page, url: string): Promise<() => Promise<void>> {
  const { promise, resolve } = Promise.withResolvers<void>();
  await page.route(url, (route) => promise.then(() => route.continue()), {
    times: 1,
  });
  return async () => {
    const finished = page.waitForResponse(url);
    resolve();
    await (await finished).finished();
  };
}

function capture(page: Page, name: string): Promise<unknown> {
  return page.screenshot({ path: `dist/screenshots/dashboard-${name}.png` });
}

describe("the dashboard's overview", () => {
  it(
    "does not list replayed membership changes as new events",
    NEEDS_BROWSER,
    async () => {
      await using cluster = await startTestCluster(newQueue);
      await cluster.member(1).changeMembership({ demote: [3] });
      await cluster.member(1).changeMembership({ promote: [3] });
      await cluster.stop();
      // Without a quorum, member 1 has its app before it replays the whole log.
      const app = adminApp(await cluster.restart(1), OPEN);
      for (const id of [2, 3]) adminApp(await cluster.restart(id));
      await using dashboard = await openDashboard(app);
      const { page, see } = dashboard;
      await see("#events", "Member 1 has caught up");
      assertNotMatch(await page.locator("#events").innerText(), /The voters/);

      await act(page, 3, "Demote to learner");
      await see("#events", "The voters are 1, 2");
      await see("#advice", /Member 3 is a learner.*promote/);
      assertNotMatch(await page.locator("#advice").innerText(), /Nothing/);
      await capture(page, "learner");
      await act(page, 3, "Promote to voter");
      await see("#advice", "Nothing to do.");
    },
  );

  it(
    "adds a voter that has not started, and corrects its address",
    NEEDS_BROWSER,
    async () => {
      await using cluster = await startQueue();
      await using dashboard = await openDashboard(cluster.app);
      const { click, page, see } = dashboard;
      const fill = async (id: number, address: string) => {
        await click("Add a member");
        await page.getByLabel("Id", { exact: true }).fill(`${id}`);
        await page.getByLabel("Address").fill(address);
      };
      for (const address of ["wrong.example:9001", "new.example:9001"]) {
        await fill(4, `  ${address} `);
        await confirm(page);
        await card(page, 4).getByText(address).waitFor();
      }
      await verdict(page, "Writes work, but member 4 is not started yet.");
      assertEquals(cluster.member(1).status().conf.staging, [4]);

      await fill(2, "other.example:9001");
      await submit(page);
      await see("#outcome", "Cannot");
      assertEquals(cluster.member(1).status().conf.voters, [1, 2, 3]);
    },
  );

  it(
    "shows the failure of an action whose dialog was closed",
    NEEDS_BROWSER,
    async () => {
      await using cluster = await startQueue();
      await using dashboard = await openDashboard(cluster.app);
      const { click, page, see } = dashboard;
      const release = await delay(page, "**/members");
      await click("Add a member");
      await page.getByLabel("Address").fill("no port");
      await submit(page);
      await click("Close");
      // The failure belongs to the first dialog, and must not affect this one.
      await click("Add a member");
      await release();
      await see("#failures", /Add a member.*HOST:PORT/);
      assertEquals(await page.locator("#outcome").textContent(), "");
      await click("Close");
      await capture(page, "failure");
      await page.setViewportSize({ width: 360, height: 700 });
      await page.emulateMedia({ colorScheme: "dark" });
      await page.locator("#events").scrollIntoViewIfNeeded();
      await capture(page, "failure-phone");
      await click("Dismiss");
      await page.locator("#failures").waitFor({ state: "hidden" });
      await page.locator("main :focus").waitFor();
    },
  );

  it(
    "explains a failed connection wherever it shows an error",
    NEEDS_BROWSER,
    async () => {
      await using cluster = await startQueue();
      await using dashboard = await openDashboard(cluster.app);
      const { click, page, see } = dashboard;
      const lost = "The connection has failed";
      await page.route("**/groups", (route) => route.fulfill({ status: 502 }));
      await see("#groups-error", "The server responded with 502");
      await page.getByRole("link", { name: "Data" }).click();
      await see("#range", "No rows");
      await page.route("**/*", (route) => route.abort());
      await click("Run");
      await see("#result", lost);
      await click("Refresh");
      await see("#data-error", lost);
      await page.getByRole("link", { name: "Overview" }).click();
      await see("#groups-error", lost);
      await click("Add a member");
      await page.getByLabel("Address").fill("new.example:9001");
      await submit(page);
      await see("#outcome", `${lost}. The action may have taken effect.`);
    },
  );
});

describe("the dashboard's Data page", () => {
  it(
    "shows only results and errors of the chosen group",
    NEEDS_BROWSER,
    async () => {
      await using host = await new Hosts(1).startHost(1);
      const members = [addressOf(1)];
      const catalog = await startCatalog(host, {
        members,
        newMachine: newQueue,
      });
      for (const body of ["east", "west"]) {
        await (await catalog.create(body)).commands.add({ body });
      }
      await using dashboard = await openDashboard(
        adminApp(catalog, OPEN),
        "#data",
      );
      const { click, page, see } = dashboard;
      const groupField = page.locator("#data-group select");
      const choose = async (group: string) => {
        await groupField.selectOption(group);
        await see("#rows", group);
      };
      await choose("east");
      await click("Run");
      await see("#result", '"ready": 1');
      await choose("west");
      assertEquals(await page.locator("#result").textContent(), "");

      const release = await delay(page, "**/call");
      await click("Run");
      await choose("east");
      await release();
      // By the time that these rows arrive, the page has read the result.
      await Promise.all([page.waitForResponse("**/rows?*"), click("Refresh")]);
      assertEquals(await page.locator("#result").textContent(), "");

      await groupField.selectOption({ label: "(first group)" });
      await see("#data-error", "has no tables");
      assertNotMatch(await page.locator("#data-error").innerText(), /--|balsa/);
    },
  );

  it(
    "does not call a command a retry after a refusal",
    NEEDS_BROWSER,
    async () => {
      await using cluster = await startQueue();
      await using dashboard = await openDashboard(cluster.app, "#data");
      const { click, page, see } = dashboard;
      await page.locator("#call select").selectOption("add (command)");
      const run = async (input: string) => {
        await page.getByLabel("Input as JSON").fill(input);
        await click("Run");
        const text = await page.locator("#dialog-text").innerText();
        assertEquals(text, "This command may change data.", input);
      };
      const refused = ['{"body": 1}', '{"body": "a", "body": "b"}'];
      for (const input of [...refused, ...refused]) {
        await run(input);
        await submit(page);
        await see("form:has(#confirm:enabled) #outcome", "body");
        await click("Close");
      }
      await run('{"body": "b"}');
      await confirm(page);
      await see("#range", "1–1 of 1");
    },
  );
});
