/**
 * The command `deno task verify etcd`. Sends the same random requests to a
 * member and to a real etcd, and compares all responses. Then runs the commands
 * of `etcdctl` against three members, and moves their data to etcd with a
 * snapshot.
 *
 * The programs `etcd`, `etcdctl` and `etcdutl` must be installed, in the
 * version that the server reports.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import process from "node:process";
import { parseArgs } from "node:util";
import { leaseGrant, put } from "../../support/etcd/client.ts";
import { withMembers } from "../../support/etcd/cluster.ts";
import { requires } from "../../../../../tests/support/requires.ts";
import { EtcdCluster } from "../../support/e2e/cluster.ts";
import { TestProcess } from "../../../../../tests/support/e2e/process.ts";
import { connect } from "./connect.ts";
import { operations, watchAll } from "./operations.ts";
import { freePorts } from "../../../../../tests/support/ports.ts";
import { temporaryDirectory } from "../../../../../tests/support/temporary_directory.ts";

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
  [
    "member add new --learner --peer-urls=http://127.0.0.1:1",
    /Member +4 added/,
  ],
  ["member update 4 --peer-urls=http://127.0.0.1:2", /Member +4 updated/],
  ["member remove 4", /Member +4 removed/],
  ["move-leader 2", /transferred from \w+ to 2$/],
  ["move-leader 3", /transferred from 2 to 3$/],
  ["endpoint status", /, 3, 3\.5\.30, .*true, false/],
  ["endpoint hashkv --rev=5", /^[\d.:]+, (\d+)(\n[\d.:]+, \1){2}$/],
  ["defrag", /^(Finished defragmenting .*\n?){3}$/],
  ["auth status", /^Authentication Status: false\nAuthRevision: 1$/],
  ["endpoint health", /is healthy/],
  ["alarm list", /^$/],
  ["alarm disarm", /^$/],
  [
    "check datascale --auto-defrag",
    /PASS: Approximate system memory/,
  ],
  // The rating depends on the speed of the machine, but no request may fail.
  ["check perf", /^(?![^]*too many errors)[^]*Throughput/],
  ["put c 4", /^OK$/],
  ["user list", /Unimplemented/],
];

/** Paths of the gateway that both servers get, with the body of a `POST`. */
const PATHS: readonly (readonly [path: string, body?: string])[] = [
  ["/version"],
  ["/health"],
  ["/health?serializable=true&exclude=NOSPACE"],
  ["/livez?verbose"],
  ["/livez/serializable_read"],
  ["/readyz?verbose"],
  ["/readyz?verbose&exclude=data_corruption&exclude=unknown"],
  ["/readyz/linearizable_read?verbose"],
  ["/v3/auth/status", "{}"],
  ["/v3/auth/authenticate", "{}"],
  ["/v3/cluster/member/remove", '{"ID":"5"}'],
  ["/v3/kv/range", "{}"],
  ["/v3/kv/put", `{"key":"YQ==","value":"${"A".repeat(2_097_152)}"}`],
  ["/v3/kv/put", `{"key":"YQ==","value":"${"A".repeat(3_000_000)}"}`],
  ["/v3/lease/revoke", '{"ID":"123456"}'],
  ["/v3/maintenance/alarm", "{}"],
  ["/v3/maintenance/defragment", "{}"],
  ["/v3/maintenance/hashkv", '{"revision":"999999"}'],
  ["/v3/maintenance/transfer-leadership", "{}"],
];

const { values } = parseArgs({
  options: {
    seed: { type: "string", default: `${Date.now() % 1_000_000}` },
    operations: { type: "string", default: "3000" },
  },
});

if (requires("etcd").skip) process.exit(1);
const results = [
  await compare(Number(values.seed), Number(values.operations)),
  await runCommands(),
];
process.exitCode = results.every(Boolean) ? 0 : 1;

/** Returns true if both servers give the same responses. */
async function compare(seed: number, count: number): Promise<boolean> {
  console.log(`Comparing ${count} operations with etcd, seed ${seed}`);
  const directory = temporaryDirectory();
  const [client = 0, peer = 0] = await freePorts(2);
  await using _etcd = startEtcd(directory, client, peer);
  using other = await connect(client);
  let isEqual = true;
  await withMembers(1, async (member) => {
    assert(member !== undefined);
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
    isEqual = await comparePaths(member.server.port, client);
  });
  if (isEqual) console.log("All answers are equal");
  return isEqual;
}

function startEtcd(data: string, client: number, peer: number): TestProcess {
  const [clients, peers] = [client, peer].map((port) =>
    `http://127.0.0.1:${port}`
  );
  return new TestProcess([
    "etcd",
    `--data-dir=${data}`,
    `--listen-client-urls=${clients}`,
    `--advertise-client-urls=${clients}`,
    `--listen-peer-urls=${peers}`,
    `--initial-advertise-peer-urls=${peers}`,
    `--initial-cluster=default=${peers}`,
  ]);
}

/** Returns true if both servers respond in the same way to the same paths. */
async function comparePaths(...ports: readonly number[]): Promise<boolean> {
  let isEqual = true;
  for (const [path, body] of PATHS) {
    const [ours, theirs] = await Promise.all(
      ports.map(async (port) => {
        const init = body === undefined ? {} : { method: "POST", body };
        const response = await fetch(`http://127.0.0.1:${port}${path}`, init);
        const text = await response.text();
        // etcd runs its checks in any order.
        if (body === undefined) {
          return [response.status, text.split("\n").sort()];
        }
        // Only some builds of etcd repeat the message in the field `error`.
        const { error: _, header: __, ...fields } = JSON.parse(text);
        return [response.status, Object.entries(fields).sort()];
      }).map((answer) => answer.then(JSON.stringify)),
    );
    const output = `Balsa: ${ours}\netcd:  ${theirs}`;
    isEqual = report(path, ours === theirs, output) && isEqual;
  }
  return isEqual;
}

/** Prints the result of a check, and returns it. */
function report(name: string, isRight: boolean, output = ""): boolean {
  console.log(`${isRight ? "ok    " : "FAILED"} ${name}`);
  if (!isRight) console.error(output);
  return isRight;
}

/** Returns true if all commands of etcdctl work with three members. */
async function runCommands(): Promise<boolean> {
  const flags = ["--timeout=60s"];
  await using cluster = await EtcdCluster.create({ flags });
  await cluster.startAll();
  await cluster.caughtUp();
  const endpoints = cluster.ids.map((id) => cluster.address(id, "etcd"));
  let isRight = true;
  let lease = "";
  for (const [command, expected] of COMMANDS) {
    const args = command.replace("LEASE", lease).split(" ");
    const output = await run(endpoints.join(), args);
    lease = /^lease (\w+) granted/.exec(output)?.[1] ?? lease;
    const isExpected = expected.test(output);
    isRight = report(`etcdctl ${command}`, isExpected, output) && isRight;
  }
  await addUnusualKeys(cluster);
  const isEqual = await moveToEtcd(cluster.address(1, "etcd"));
  return report("etcdctl snapshot", isEqual) && isRight;
}

/** Adds binary and long keys and values, and 64-bit leases. */
async function addUnusualKeys(cluster: EtcdCluster): Promise<void> {
  using client = await connect(cluster.port(1, "etcd"));
  for (const [at, id] of [-1, 2n ** 63n - 1n, -(2n ** 63n), 5].entries()) {
    await client.call(leaseGrant, { id, ttl: 600 });
    const key = new Uint8Array(1 + at * 10_000).fill(0xff);
    const value = new Uint8Array(at * 500_000).fill(at);
    await client.call(put, { key, value, lease: id });
  }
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
  ], "etcdutl");
  await using _etcd = startEtcd(data, client, peer);
  try {
    (await connect(client)).close();
    const read = async (server: string) => {
      const list = await run(server, ["get", "", "--from-key", "-w=json"]);
      // The text keeps all digits of the leases. The ids in the header differ.
      const keys = list.replace(/"(cluster_id|member_id|raft_term)":\d+/g, "");
      const leases = await run(server, ["lease", "list"]);
      return { keys, leases: leases.split("\n").sort() };
    };
    const ours = await read(endpoint);
    assertEquals(await read(`127.0.0.1:${client}`), ours);
    return ours.keys.includes('"lease":9223372036854775807');
  } catch (error) {
    console.error(error);
    return false;
  }
}

async function run(
  endpoints: string,
  args: readonly string[],
  program = "etcdctl",
): Promise<string> {
  const { out } = await new TestProcess([program, ...args], {
    env: { ETCDCTL_ENDPOINTS: endpoints },
    script: `exec "$@" 2>&1`,
  }).ended;
  return out.trim();
}
