/** A group whose members reach each other through proxies. */
import { assert, assertEquals } from "@std/assert";
import type { Problem, RaftGroup } from "@balsa/raft";
import {
  type KvAnswer,
  type KvCommand,
  KvMachine,
  type KvQuery,
  type KvResult,
} from "@balsa/raft/machines/kv";
import { startMember } from "@balsa/raft/member";
import { MemoryStorage } from "@balsa/raft/testing";
import type { Transport } from "../../../src/contracts/transport.ts";
import { assertMentions } from "../messages.ts";
import { until } from "../waiting.ts";

export type Proxied = RaftGroup<KvCommand, KvResult, KvQuery, KvAnswer>;

export function startProxied(
  id: number,
  members: readonly string[],
  transport: Transport,
): Promise<Proxied> {
  return startMember({
    id,
    members,
    transport,
    storage: new MemoryStorage(),
    machine: new KvMachine(),
    limits: { timeoutMs: 60_000 },
    snapshots: { trailing: 0 },
    log: false,
  });
}

export async function findLeader(all: readonly Proxied[]): Promise<Proxied> {
  await Promise.all(all.map(({ ready }) => ready));
  return await until(() => all.find((one) => one.status().role === "leader"));
}

export function put(
  member: Proxied,
  bytes: number,
  key = "key",
): Promise<unknown> {
  return member.propose({ type: "put", key, value: new Uint8Array(bytes) });
}

export function stalledLinks(member: Proxied): Problem[] {
  return member.problems().filter(({ code }) => code === "linkStalled");
}

/**
 * Waits until both ends list each of the leader's links. Checks that the leader
 * explains why it no longer serves, and that the others have replaced it.
 */
export async function assertStalls(
  all: readonly Proxied[],
  leader: Proxied,
): Promise<void> {
  await until(() =>
    !leader.status().ready &&
    all.every((one) =>
      stalledLinks(one).length === (one === leader ? all.length - 1 : 1)
    )
  );
  const { reasons, serving } = leader.explain();
  assertEquals(serving, false);
  assertMentions(reasons[0] ?? "", "MTU", "client_max_body_size");
  assert(!reasons.join().includes("disk"), reasons.join());
  await put(await findLeader(all.filter((one) => one !== leader)), 10);
}

export async function assertRecovers(all: readonly Proxied[]): Promise<void> {
  await until(() => {
    const statuses = all.map((one) => one.status());
    const last = Math.max(...statuses.map(({ lastIndex }) => lastIndex));
    const leader = statuses.find(({ role }) => role === "leader");
    return statuses.every(({ appliedIndex }) => appliedIndex === last) &&
      leader?.members.every(({ matchIndex }) => matchIndex === last);
  });
  await until(() => all.every((one) => one.explain().serving));
  // A link between two followers is unused, so its next probe may be seconds away.
  await until(() => all.flatMap(stalledLinks).length === 0);
}
