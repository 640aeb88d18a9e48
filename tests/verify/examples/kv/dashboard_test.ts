/** Tests the dashboard of the key-value example in a browser. */
import { assert, assertEquals } from "@std/assert";
import axe from "axe-core";
import { Hono } from "hono";
import { after, before, describe, it } from "node:test";
import type { Page } from "playwright-core";
import {
  act,
  card,
  confirm,
  finish,
  NEEDS_BROWSER,
  submit,
  useBrowser,
  verdict,
} from "../../../support/e2e/browser.ts";
import { InMemoryCluster, TOKEN } from "../../../support/admin/cluster.ts";
import { KvCluster } from "../../../support/e2e/examples/kv/cluster.ts";

const LOCAL = { hostname: "127.0.0.1", port: 0, onListen() {} };

const { browser, open } = useBrowser();

/** Returns the first event of a stream: its beginning and its data. */
async function firstState(url: string) {
  const { body } = await fetch(`${url}/dashboard/stream`);
  assert(body !== null);
  let stream = "";
  for await (const text of body.pipeThrough(new TextDecoderStream())) {
    stream += text;
    if (stream.includes("\n\n")) break;
  }
  const [head = "", json = ""] = stream.split(/(?<=data: )|\n\n/);
  return { head, state: JSON.parse(json) };
}

describe("the dashboard of a cluster", () => {
  let cluster: KvCluster;
  let page: Page;

  before(async () => {
    cluster = await KvCluster.create();
    await cluster.startAll();
    if (!NEEDS_BROWSER.skip) page = await open(cluster.url(1));
  });
  after(() => cluster.close());

  /** Opens a page that receives only this part of the stream. */
  async function openOnce(body: string): Promise<Page> {
    const page = await browser().newPage();
    await page.route("**/dashboard/stream", (route) => route.abort());
    await page.route(
      "**/dashboard/stream",
      (route) => route.fulfill({ body }),
      { times: 1 },
    );
    await page.goto(cluster.url(1));
    return page;
  }

  it(
    "says that writes work, and shows all members",
    NEEDS_BROWSER,
    async () => {
      await verdict(page, "Writes work. All 3 members are running.");
      for (const id of [1, 2, 3]) {
        await card(page, id).getByText("Running").waitFor();
        // Only the member itself reports its term.
        await card(page, id).getByText("Term", { exact: true }).waitFor();
      }
      await page.getByText("is the leader of term").waitFor();
    },
  );

  it("shows the same quota after the first write", NEEDS_BROWSER, async () => {
    const empty = await card(page, 1).getByText(/^0 B of /).innerText();
    const url = `${cluster.url(1)}/kv/a`;
    await (await fetch(url, { method: "PUT", body: "b" })).text();
    const quota = empty.slice("0 B".length);
    await card(page, 1).getByText(new RegExp(`^[1-9].*${quota}$`)).waitFor();
    await page.getByRole("cell", { name: "(first group)" }).waitFor();
  });

  for (const colorScheme of ["light", "dark"] as const) {
    for (const width of [360, 1_280]) {
      it(
        `follows the accessibility rules with a width of ${width} and ${colorScheme} colours`,
        NEEDS_BROWSER,
        async () => {
          await page.emulateMedia({ colorScheme });
          await page.setViewportSize({ width, height: 800 });
          await page.evaluate(axe.source);
          const found = await page.evaluate<string[]>(
            `axe.run().then((result) =>
          result.violations.flatMap(({ id, nodes }) =>
            nodes.map(({ html }) => id + ": " + html)))`,
          );
          assertEquals(found, []);
          const inner = await page.evaluate("document.body.scrollWidth");
          assertEquals(Number(inner) <= width, true, `content of ${inner} px`);
        },
      );
    }
  }

  it("hands over the leadership by keyboard", NEEDS_BROWSER, async () => {
    const target = await cluster.leader() === 2 ? 3 : 2;
    const summary = card(page, target).locator("summary");
    await summary.focus();
    await page.keyboard.press("Enter");
    await page.keyboard.press("Tab");
    await page.keyboard.press("Enter");
    await page.getByRole("dialog", { name: `Make leader: member ${target}` })
      .waitFor();
    await page.keyboard.press("Space");
    await page.keyboard.press("Enter");
    await finish(page);
    await card(page, target).getByText("Leader", { exact: true }).waitFor();
    await card(page, target).locator("button:focus:visible").waitFor();
    await summary.click();
  });

  it(
    "takes snapshots of all members, and changes the roles of one",
    NEEDS_BROWSER,
    async () => {
      for (const id of [1, 2]) {
        await act(page, id, "Take snapshot");
        await card(page, id).getByText(/^\d+ B$/).waitFor();
      }
      const follower = await cluster.leader() === 2 ? 3 : 2;
      await act(page, follower, "Demote to learner");
      await card(page, follower).getByText("Learner", { exact: true })
        .waitFor();
      await act(page, follower, "Promote to voter");
      await card(page, follower).getByText("Follower", { exact: true })
        .waitFor();
    },
  );

  it("adds a member and removes it", NEEDS_BROWSER, async () => {
    await page.getByRole("button", { name: "Add a member" }).click();
    await page.getByLabel("Id").fill("9");
    await page.getByLabel("Address").fill("new.example:9001");
    await page.getByLabel("Role").selectOption("learner");
    await confirm(page);
    await card(page, 9).getByText("new.example:9001").waitFor();
    await verdict(page, "Writes work, but member 9 is down.");
    await act(page, 9, "Remove");
    await verdict(page, "Writes work. All 3 members are running.");
  });

  it(
    "shows the progress of snapshots, and escapes HTML from members",
    NEEDS_BROWSER,
    async () => {
      const { head, state } = await firstState(cluster.url(1));
      const script = "<img src=x onerror=alert()>\u2028";
      Object.assign(state.members[1], {
        address: script,
        transfers: [
          { kind: "receiving", id: 1, bytes: 3 * 2 ** 20, total: 4 * 2 ** 20 },
          { kind: "taking", id: null, bytes: 512, total: null },
        ],
      });
      state.verdict.advice = [script];
      const changed = await browser().newPage();
      await changed.route(
        "**/dashboard/stream",
        (route) =>
          route.fulfill({ body: `${head}${JSON.stringify(state)}\n\n` }),
      );
      await changed.goto(cluster.url(1));
      const bar = changed.getByRole("progressbar", {
        name: "Receiving a snapshot from member 1: 3 MiB of 4 MiB",
      });
      assertEquals(await bar.getAttribute("value"), "0.75");
      await changed.getByText("Storing a snapshot: 512 B").waitFor();
      assertEquals(await changed.getByRole("progressbar").count(), 1);
      assertEquals(await changed.getByText("<img src=x").count(), 2);
      assertEquals(await changed.locator("img").count(), 0);
      await changed.close();
    },
  );

  it(
    "shows why the member serving the page has stopped",
    NEEDS_BROWSER,
    async () => {
      const { head, state } = await firstState(cluster.url(1));
      state.members[0].stopped = "the disk is full";
      const left = await openOnce(`${head}${JSON.stringify(state)}\n\n`);
      await verdict(left, "Member 1 stopped: the disk is full.");
      await left.getByText("Solve this problem. Then restart").waitFor();
      await left.close();
    },
  );

  it(
    "says that it cannot reach a member that has not joined yet",
    NEEDS_BROWSER,
    async () => {
      const { head, state } = await firstState(cluster.url(1));
      state.members = [];
      const left = await openOnce(`${head}${JSON.stringify(state)}\n\n`);
      await verdict(left, /^This page cannot reach member 1: /);
      await left.getByText("If member 1 does not run, restart").waitFor();
      await left.close();
    },
  );

  it(
    "says which member was killed, and notices its return",
    NEEDS_BROWSER,
    async () => {
      await cluster.kill([3]);
      await verdict(page, "Writes work, but member 3 is down.");
      await card(page, 3).getByText("Down").waitFor();
      await cluster.start(3);
      await verdict(page, "Writes work. All 3 members are running.");
    },
  );

  it(
    "shows no member as running while all hang or are dead",
    NEEDS_BROWSER,
    async () => {
      const sendAll = (signal: "SIGSTOP" | "SIGCONT") =>
        cluster.ids.forEach((id) => cluster.process(id).send(signal));
      for (
        const [begin, end] of [
          [() => sendAll("SIGSTOP"), () => sendAll("SIGCONT")],
          [() => cluster.kill([1, 2, 3]), () => cluster.startAll()],
        ] as const
      ) {
        await begin();
        await verdict(page, /^This page cannot reach member 1: /);
        await page.screenshot({ path: "dist/screenshots/all-down.png" });
        assertEquals(await page.locator("[data-health=good]").count(), 0);
        await page.getByText("cannot tell whether writes work").waitFor();
        await end();
        await verdict(page, "Writes work. All 3 members are running.");
        assertEquals(await page.locator("li[data-health=good]").count(), 3);
      }
    },
  );

  it(
    "links to the other members when the member serving the page is killed",
    NEEDS_BROWSER,
    async () => {
      await cluster.kill([1]);
      await verdict(page, /^This page cannot reach member 1: /);
      await page.getByText("This page cannot tell whether writes work.")
        .waitFor();
      await page.getByRole("link", { name: "Open member 2" }).click();
      await page.waitForURL(`${cluster.url(2)}/`);
      await verdict(page, "Writes work, but member 1 is down.");
    },
  );

  it(
    "links to members that are unreachable from the member serving the page",
    NEEDS_BROWSER,
    async () => {
      await cluster.kill([3]);
      await verdict(
        page,
        "Writes do not work here: member 2 cannot reach members 1 and 3.",
      );
      await page.getByRole("link", { name: "Open member 3" }).waitFor();
      await page.getByText("Then restart them").waitFor();
      await page.getByText("Details").click();
      await page.getByText("no quorum").waitFor();
    },
  );
});

describe("the dashboard mounted on a subpath of a service", () => {
  const cluster = new InMemoryCluster({ realIo: true });
  after(() => cluster.stop());

  it(
    "works with and without a trailing slash",
    NEEDS_BROWSER,
    async () => {
      await cluster.start(3);
      const { fetch } = new Hono().route("/ops/raft", cluster.at(1).app);
      const server = Deno.serve(LOCAL, (request) => fetch(request));
      for (const [id, end] of [[2, ""], [3, "/"]] as const) {
        const page = await open(
          `http://127.0.0.1:${server.addr.port}/ops/raft${end}`,
        );
        await page.getByRole("dialog").getByLabel("Token").fill(TOKEN);
        await confirm(page);
        await verdict(page, "Writes work. All 3 members are running.");
        await act(page, id, "Take snapshot");
        await card(page, id).getByText(/^\d+ B$/).waitFor();
        await page.close();
      }
      await server.shutdown();
    },
  );
});

describe("the dashboard of an app with tokens", () => {
  const cluster = new InMemoryCluster({ realIo: true });
  after(() => cluster.stop());

  it(
    "asks for a client's token, and for the administrator's token",
    NEEDS_BROWSER,
    async () => {
      let [readToken, token] = ["token-of-clients", TOKEN];
      await cluster.start(1, {
        readToken: () => [readToken],
        token: () => [token],
      });
      const server = Deno.serve(
        LOCAL,
        (request) => cluster.at(1).app.fetch(request),
      );
      const page = await open(`http://127.0.0.1:${server.addr.port}/`);
      const dialog = page.getByRole("dialog");
      const enter = async (token: string) => {
        await dialog.getByLabel("Token").fill(token);
        await dialog.getByRole("button", { name: "Continue" }).click();
      };
      await dialog.waitFor();
      await page.keyboard.press("Escape");
      await page.getByRole("button", { name: "Enter the token" }).click();
      await enter("wrong-token");
      await dialog.getByText("The token is wrong").waitFor();
      await enter("token\u2013of-clients");
      await dialog.getByText('The token is wrong: it contains "–"').waitFor();
      await enter(` ${readToken}\u00a0`);
      await verdict(page, "Writes work. The only member is running.");
      await page.getByText("Change member 1").click();
      await page.getByRole("button", { name: "Take snapshot" }).click();
      await submit(page);
      await dialog.getByText("needs the administrator's token").waitFor();
      await enter("wrong-token");
      await dialog.getByText("The token is wrong").waitFor();
      await dialog.locator("#token input:focus").waitFor();
      await enter(token);
      await dialog.waitFor({ state: "hidden" });
      await card(page, 1).getByText(/^\d+ B$/).waitFor();
      await page.getByText(/^Live: /).waitFor();
      [readToken, token] = ["a-newer-token", "a-newer-admin-token"];
      await page.getByText(/^Not live since /).waitFor();
      await card(page, 1).getByText("Unknown").waitFor();
      await page.close();
      await server.shutdown();
    },
  );
});
