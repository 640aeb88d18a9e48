/** Tests data directories that have lost a group. */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { inspect } from "../../../../../src/recovery/inspect/inspect.ts";
import { WalStorage } from "@balsa/raft/storage/wal";
import { join } from "node:path";
import { it } from "node:test";
import { newestConf } from "../../../../../src/contracts/storage.ts";
import { EMPTY_CONF } from "../../../../../src/core/types.ts";
import { balsa } from "../../../../support/cli/run.ts";
import { startKv } from "../../../../support/e2e/examples/kv/program.ts";
import type { TestProcess } from "../../../../support/e2e/process.ts";
import { freePorts } from "../../../../support/ports.ts";
import { temporaryDirectory } from "../../../../support/temporary_directory.ts";
import { until } from "../../../../support/waiting.ts";

async function request(url: string, init?: RequestInit): Promise<string> {
  const response = await fetch(url, init);
  const text = await response.text();
  assertEquals(response.ok, true, text);
  return text;
}

/** The stopped server, whose group 7 has the key `a`. */
interface Stopped {
  readonly data: string;
  readonly url: string;
  /** Starts the server again. It ends with the test. */
  readonly start: (id: number, deployment: string) => TestProcess;
  /** Returns the numbers of the groups in the data directory. */
  readonly groups: () => Promise<readonly number[]>;
}

/** Starts a server, creates group 7, stops the server and calls `test`. */
async function withStopped(
  test: (stopped: Stopped) => Promise<void>,
): Promise<void> {
  const directory = temporaryDirectory();
  const data = join(directory, "member");
  const [http = 0, raft = 0] = await freePorts(2);
  const url = `http://127.0.0.1:${http}`;
  const servers: TestProcess[] = [];
  const start = (id: number, deployment: string) => {
    const server = startKv([
      ...["serve", "--id", `${id}`, "--members", `${id}=127.0.0.1:${raft}`],
      ...["--http", `127.0.0.1:${http}`, "--data", data],
      ...["--deployment", deployment, "--raft", `127.0.0.1:${raft}`],
    ]);
    servers.push(server);
    return server;
  };
  const groups = async () =>
    (await inspect(data)).groups.map(({ group }) => group);
  try {
    const first = start(1, "old");
    await first.line(/^ready/);
    await request(`${url}/groups`, { method: "POST", body: '{"group":7}' });
    await request(`${url}/cluster/7?key=a&value=kept`, { method: "PUT" });
    await first.signal("SIGTERM");
    await test({ data, groups, start, url });
  } finally {
    await Promise.all(servers.map((server) => server.signal("SIGKILL")));
  }
}

/** Changes the log of a stopped server. */
async function change(
  data: string,
  work: (storage: WalStorage) => Promise<void>,
): Promise<void> {
  const storage = new WalStorage({ directory: data });
  await storage.open({ deployment: "old" });
  await work(storage);
  await storage.close();
}

it("a server that has lost group 1 keeps its other groups, and one can become group 1 of a new cluster", () =>
  withStopped(async ({ data, groups, start, url }) => {
    await change(data, (storage) => storage.destroyGroup(1));
    const [rest = 0] = await groups();
    const { code, err } = await start(1, "old").end();
    assertEquals(code, 3, err);
    assertMatch(err, /lost group 1.*force-new-cluster .* --as-group 1/);
    assertEquals(await groups(), [rest]);

    const forced = await balsa(
      ...["force-new-cluster", data, "--group", `number:${rest}`, "--id", "4"],
      ...["--deployment", "new", "--as-group", "1", "--yes"],
      ...["--storage-id", (await inspect(data)).storageId],
    );
    assertEquals(forced.code, 0, forced.err);
    await start(4, "new").line(/^ready/);
    assertEquals(await request(`${url}/kv/a`), "kept");
  }));

it("force-new-cluster suggests a command to delete a group that has no data, and running it makes the server ready", () =>
  withStopped(async ({ data, groups, start, url }) => {
    const [, lost = 0] = await groups();
    await change(data, async (storage) => {
      await storage.destroyGroup(lost);
      const snapshot = { index: 0, term: 0, conf: EMPTY_CONF };
      const create = { id: 1, snapshot };
      await storage.write([{ group: lost, create, entries: [] }]);
      // With a second voter, member 1 alone is not a quorum.
      const first = await storage.readGroup(1);
      assert(first !== undefined);
      const conf = { ...newestConf(first).conf, voters: [1, 2] };
      const applied = { index: first.lastIndex, conf };
      await storage.write([{ group: 1, entries: [], conf: applied }]);
    });
    const { err, out } = await balsa(
      ...["force-new-cluster", data, "--id", "4"],
      ...["--storage-id", (await inspect(data)).storageId],
      ...["--deployment", "new", "--yes"],
    );
    assertMatch(
      out,
      /^warning: group "7": no data.*balsa groups delete 7 --force/m,
      err,
    );
    await start(4, "new").line(/^ready/);
    const untilResponse = (pattern: RegExp) =>
      until(async () => {
        const response = await fetch(`${url}/readyz?groups=all`);
        return pattern.test(await response.text());
      }, { what: `see ${pattern}`, everyMs: 20 });
    await untilResponse(/Cannot serve group 7: it is not ready/);
    const endpoint = ["--endpoint", url.slice("http://".length)];
    const deleted = await balsa(
      "groups",
      "delete",
      "7",
      "--force",
      "--yes",
      ...endpoint,
    );
    assertEquals(deleted.code, 0, deleted.err);
    await untilResponse(/"ready":true/);
  }));
