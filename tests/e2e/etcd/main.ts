/**
 * The command `deno task etcd`. Sends the same random requests to a member and
 * to a real etcd, and compares all responses. Then runs the commands of
 * `etcdctl` against three members, and moves their data to etcd with a
 * snapshot.
 *
 * The programs `etcd` and `etcdctl` must be installed. On Debian, they are in
 * `etcd-server` and `etcd-client`.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { type ChildProcess, spawn, spawnSync } from "node:child_process";
import { join } from "node:path";
import process from "node:process";
import { parseArgs } from "node:util";
import { TestClient } from "../../examples/kv/etcd/client.ts";
import { withMembers } from "../../examples/kv/etcd/cluster.ts";
import { operations, watchAll } from "./operations.ts";
import { freePorts } from "../../support/ports.ts";
import { sleep } from "../../support/waiting.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

/**
 * Commands of etcdctl, and what their output must contain. `LEASE` stands for the
 * id of the last lease that a command has created.
 */
const COMMANDS: readonly (readonly [args: string, output: RegExp])[] = [
  ["put a 1", /^OK$/],
  ["put a 2 --prev-kv", /^OK\na\n1$/],
  ["put a/b 3", /^OK$/],
  ["get a --prefix", /^a\n2\na\/b\n3$/],
  ["get a --rev=2", /^a\n1$/],
  ["get --from-key a --sort-by=VERSION --order=DESCEND --limit=1", /^a\n2$/],
  ["del a --prev-kv", /^1\na\n2$/],
  ["lease grant 60", /granted with TTL\(60s\)/],
  ["lease list", /found 1 leases/],
  ["lease timetolive LEASE", /granted with TTL\(60s\), remaining\(\d+s\)/],
  ["lease keep-alive --once LEASE", /keepalived with TTL\(60\)/],
  ["lease revoke LEASE", /revoked/],
  ["lock job echo held", /^held$/],
  ["compaction 4", /compacted revision 4/],
  ["get a --rev=3", /required revision has been compacted/],
  ["member list", /^1, started, member-1/],
  ["endpoint status", /true, false/],
  ["endpoint health", /is healthy/],
  ["alarm list", /^$/],
  ["put c 4", /^OK$/],
  ["user list", /Unimplemented/],
];

const { values } = parseArgs({
  options: {
    seed: { type: "string", default: `${Date.now() % 1_000_000}` },
    operations: { type: "string", default: "3000" },
  },
});

const missing = ["etcd", "etcdctl"].filter((name) =>
  spawnSync(name, [name === "etcd" ? "--version" : "version"]).error
);
if (missing.length > 0) {
  console.log(
    `skipped: ${missing.join(", ")} not on PATH; see https://etcd.io`,
  );
} else {
  const isEqual = await compare(Number(values.seed), Number(values.operations));
  const isRight = await runCommands();
  process.exitCode = isEqual && isRight ? 0 : 1;
}

/** Returns true if both servers give the same responses. */
async function compare(seed: number, count: number): Promise<boolean> {
  console.log(`Comparing ${count} operations with etcd, seed ${seed}`);
  const directory = temporaryDirectory();
  const [client = 0, peer = 0] = await freePorts(2);
  const etcd = startEtcd(directory, client, peer);
  const other = await connect(client);
  let isEqual = true;
  try {
    await withMembers(1, async (member) => {
      if (member === undefined) return;
      const clients = [member.client, other];
      const watches = await Promise.all(clients.map(watchAll));
      const next = operations(seed, () => member.machine.revision);
      for (let at = 0; at < count && isEqual; at++) {
        const operation = next.next().value;
        const [ours, theirs] = await Promise.all([
          operation.run(member.client),
          operation.run(other),
        ]);
        if (ours === theirs) continue;
        isEqual = false;
        console.error(`Operation ${at} has different answers:`);
        console.error(`${operation.text}\nBalsa: ${ours}\netcd:  ${theirs}`);
      }
      if (!isEqual) return;
      const [ours, theirs] = await Promise.all(watches.map((end) => end()));
      for (const [id, events] of theirs?.entries() ?? []) {
        for (const [at, event] of [...events, undefined].entries()) {
          assertEquals(ours?.[id]?.[at], event, `event ${at} of watch ${id}`);
        }
      }
      console.log(`${ours?.flat().length} events of watches are equal`);
    });
  } finally {
    other.close();
    etcd.kill("SIGKILL");
    await new Promise((resolve) => etcd.once("close", resolve));
  }
  if (isEqual) console.log("All answers are equal");
  return isEqual;
}

function startEtcd(data: string, client: number, peer: number): ChildProcess {
  const [clients, peers] = [client, peer].map((port) =>
    `http://127.0.0.1:${port}`
  );
  return spawn("etcd", [
    `--data-dir=${data}`,
    `--listen-client-urls=${clients}`,
    `--advertise-client-urls=${clients}`,
    `--listen-peer-urls=${peers}`,
    `--initial-advertise-peer-urls=${peers}`,
    `--initial-cluster=default=${peers}`,
  ], { stdio: "ignore" });
}

/** Waits until a server responds. */
async function connect(port: number): Promise<TestClient> {
  for (;;) {
    const response = await fetch(`http://127.0.0.1:${port}/health`)
      .catch(() => undefined);
    const text = await response?.text();
    if (text?.includes("true")) return new TestClient(port);
    await sleep(50);
  }
}

/** Returns true if all commands of etcdctl work with three members. */
async function runCommands(): Promise<boolean> {
  let isRight = true;
  await withMembers(3, async (...members) => {
    const endpoints = members.map(({ server }) => `127.0.0.1:${server.port}`);
    let lease = "";
    for (const [command, expected] of COMMANDS) {
      const args = command.replace("LEASE", lease).split(" ");
      const output = await run(endpoints.join(), args);
      lease = /^lease (\w+) granted/.exec(output)?.[1] ?? lease;
      const isExpected = expected.test(output);
      isRight &&= isExpected;
      console.log(`${isExpected ? "ok    " : "FAILED"} etcdctl ${command}`);
      if (!isExpected) console.error(output);
    }
    const isEqual = await moveToEtcd(endpoints[0] ?? "");
    isRight &&= isEqual;
    console.log(`${isEqual ? "ok    " : "FAILED"} etcdctl snapshot`);
  });
  return isRight;
}

/** Returns true if etcd has the same keys after it has restored a snapshot. */
async function moveToEtcd(endpoint: string): Promise<boolean> {
  const directory = temporaryDirectory();
  const [file, data] = [join(directory, "snapshot"), join(directory, "data")];
  const [client = 0, peer = 0] = await freePorts(2);
  await run(endpoint, ["snapshot", "save", file]);
  const url = `http://127.0.0.1:${peer}`;
  await run(endpoint, [
    ...["snapshot", "restore", file, `--data-dir=${data}`],
    `--initial-advertise-peer-urls=${url}`,
    `--initial-cluster=default=${url}`,
  ]);
  const etcd = startEtcd(data, client, peer);
  try {
    (await connect(client)).close();
    const list = ["get", "", "--from-key", "--write-out=json"];
    const answers = await Promise.all(
      [endpoint, `127.0.0.1:${client}`].map((server) => run(server, list)),
    );
    const [ours, theirs] = answers.map((answer) => {
      const { header: { revision }, kvs } = JSON.parse(answer);
      return { revision, kvs };
    });
    assertEquals(theirs, ours);
    return ours?.kvs.length > 0;
  } catch (error) {
    console.error(error);
    return false;
  } finally {
    etcd.kill("SIGKILL");
    await new Promise((resolve) => etcd.once("close", resolve));
  }
}

function run(endpoints: string, args: readonly string[]): Promise<string> {
  const env = {
    ...process.env,
    ETCDCTL_API: "3",
    ETCDCTL_ENDPOINTS: endpoints,
  };
  const child = spawn("etcdctl", args, { env });
  let output = "";
  const add = (text: string) => output += text;
  child.stdout.setEncoding("utf8").on("data", add);
  child.stderr.setEncoding("utf8").on("data", add);
  return new Promise((resolve) => {
    child.once("close", () => resolve(output.trim()));
  });
}
