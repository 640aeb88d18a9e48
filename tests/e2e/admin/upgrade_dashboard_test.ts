/** Watches a rolling upgrade on the dashboard, in a browser. */
import { it } from "node:test";
import { defineMachine } from "@balsa/raft";
import { adminApp } from "@balsa/raft/admin";
import { startTestCluster } from "@balsa/raft/testing";
import {
  card,
  NEEDS_BROWSER,
  useBrowser,
  verdict,
} from "../../support/e2e/browser.ts";

const { open } = useBrowser();

function release(version: number) {
  return defineMachine({
    version,
    migrations: version === 2 ? { 2: {} } : {},
    state: {},
    commands: {},
  });
}

it(
  "the dashboard shows the members' code versions during a mixed-version rollout",
  NEEDS_BROWSER,
  async () => {
    await using cluster = await startTestCluster(release(1));
    const upgrade = async (id: number) =>
      adminApp(await cluster.restart(id, release(2)), { anonymous: "read" });
    for (const id of [2, 3]) adminApp(cluster.member(id));
    const app = await upgrade(1);
    await using server = Deno.serve(
      { hostname: "127.0.0.1", port: 0, onListen() {} },
      app.fetch,
    );
    await using page = await open(`http://127.0.0.1:${server.addr.port}/`);

    await card(page, 1).getByText(/Code version\s*2/).waitFor();
    await card(page, 3).getByText(/Code version\s*1/).waitFor();
    await page.screenshot({ path: "dist/screenshots/upgrade.png" });

    for (const id of [2, 3]) await upgrade(id);
    await verdict(page, "Writes work. All 3 members are running.");
    await card(page, 1).getByText("Code version").waitFor({
      state: "detached",
    });
  },
);
