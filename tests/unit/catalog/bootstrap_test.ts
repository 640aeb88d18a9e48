/** Tests when a catalog entry advances to its next stage. */
import { assertEquals } from "@std/assert";
import { it } from "node:test";
import type { GroupStatus, MemberStatus } from "@balsa/raft";
import { KvMachine } from "@balsa/raft/machines/kv";
import {
  hasBootstrapped,
  nextAttempt,
} from "../../../src/catalog/reconcile/bootstrap.ts";
import { attempt } from "../../../src/catalog/list/changes.ts";
import { sleep, until } from "../../support/waiting.ts";
import {
  addressOf,
  put,
  untilMembers,
  WITH_WITNESS,
  withHosts,
} from "../../support/catalog/hosts.ts";

const NAME = { name: "a", created: 1, revision: 2 };

function membersOf(...ids: number[]) {
  return ids.map((id) => ({ id, address: addressOf(id) }));
}

/** Gives the test a factory for the status of member 1 in a group of three. */
function withLeader(
  test: (
    leader: (
      third: Partial<MemberStatus>,
      second?: Partial<MemberStatus>,
    ) => GroupStatus,
  ) => void,
): Promise<void> {
  return withHosts(1, async (hosts) => {
    const { catalog: { member, ready } } = await hosts.start(1);
    await ready;
    const status = member.status();
    test((third, second = {}) => ({
      ...status,
      members: status.members.flatMap((own) =>
        membersOf(1, 2, 3).map((one, at) => ({
          ...{ ...own, ...one, lastContactMs: 0, matchIndex: 1 },
          ...[{}, second, third][at],
        }))
      ),
    }));
  });
}

it("the leader picks the reachable voters if they form a majority", () =>
  withLeader((leader) => {
    const entry = { ...NAME, stage: "requested" } as const;
    const step = (status: GroupStatus, absent: number[] = []) =>
      nextAttempt(entry, { ...status, absent });
    const silent = { lastContactMs: 60_000, state: "probe" } as const;
    const quiesced = { ...silent, state: "replicate" } as const;
    assertEquals(step(leader(quiesced)), attempt(entry, membersOf(1, 2, 3)));
    const frozen = step(leader(quiesced), [3]);
    assertEquals(frozen, attempt(entry, membersOf(1, 2)));
    assertEquals(step(leader({})), attempt(entry, membersOf(1, 2, 3)));
    assertEquals(step(leader(silent)), attempt(entry, membersOf(1, 2)));
    assertEquals(step(leader(silent, silent)), undefined);
  }));

it("a group becomes active only when all its initial members have data", () =>
  withLeader((leader) => {
    assertEquals(hasBootstrapped(leader({ matchIndex: 0 })), false);
    assertEquals(hasBootstrapped(leader({})), true);
  }));

it("a new group elects its leader without an election timeout", () =>
  withHosts(3, async (hosts) => {
    // The election timeout is longer than the timeout of the call.
    const groupOptions = () => ({ tuning: { electionTicks: 200 } });
    const [{ catalog }] = await hosts.startAll(() => ({ groupOptions }));
    await catalog.ready;
    for (const name of ["a", "b", "c"]) {
      // An election timeout takes at least 2 s.
      await catalog.create(name, { timeoutMs: 1_500 });
    }
  }));

it("a frozen host does not block a new group, even if the catalog quiesces", async () => {
  // Depending on the phase of the quorum check, the catalog can quiesce while
  // the frozen member is still in `replicate`.
  for (const phaseMs of [0, 250, 500, 750]) {
    await withHosts(3, async (hosts) => {
      let isFrozen = false;
      // Like a paused process, host 3 is silent, but its connections stay open.
      const [{ catalog }] = await hosts.startAll((id) => {
        const transport = hosts.network.transport();
        const send = transport.send.bind(transport);
        transport.send = (to, envelopes) =>
          isFrozen && (id === 3 || to === addressOf(3)) || send(to, envelopes);
        return { host: { transport, tuning: {} } };
      });
      await catalog.ready;
      await catalog.member.transferLeadership(1);
      await sleep(phaseMs);
      await put(catalog.member, "wake");
      isFrozen = true;
      const group = await catalog.create("a", { timeoutMs: 5_000 });
      assertEquals(group.status().conf.voters, [1, 2]);
    });
  }
});

it("a distant host that has to reconnect is an initial member of a new group", () =>
  withHosts(3, async (hosts) => {
    // The time at which each host's closed connections are open again.
    const openAt = new Map<string, number>();
    const [{ catalog }] = await hosts.startAll(() => {
      const transport = hosts.network.transport();
      const send = transport.send.bind(transport);
      transport.send = (to, envelopes) => {
        const waitMs = (openAt.get(to) ?? 0) - performance.now();
        if (waitMs <= 0) return send(to, envelopes);
        setTimeout(() => send(to, envelopes), waitMs);
        return true;
      };
      Object.assign(transport, { idleMs: 2_000 });
      return { host: { transport, tuning: {} } };
    });
    await catalog.ready;
    await catalog.member.transferLeadership(1);
    // Both connections take longer than an election timeout.
    for (const delayMs of [1_100, 1_500, 2_500]) {
      await sleep(10_000);
      openAt.set(addressOf(2), performance.now() + delayMs);
      openAt.set(addressOf(3), performance.now() + delayMs + 100);
      const group = await catalog.create(`after-${delayMs}`);
      assertEquals(group.status().conf.voters, [1, 2, 3]);
    }
  }));

it("a host that cannot start a new group joins it later, even if it leads the catalog", () =>
  withHosts(3, async (hosts) => {
    let broken = 0;
    const all = await hosts.startAll((id) => ({
      newMachine() {
        if (id === broken) throw new Error("no memory");
        return new KvMachine();
      },
    }));
    for (const { catalog } of all) {
      broken = catalog.member.id % 3 + 1;
      const group = await catalog.create(`without-${broken}`);
      await put(group, "served");
      broken = 0;
      await untilMembers(group, [1, 2, 3]);
    }
  }));

it("a witness without a catalog is reported, and does not block a new group", () =>
  withHosts(3, async (hosts) => {
    const witness = await hosts.startHost(3);
    const [first, second] = await Promise.all([
      hosts.start(1, WITH_WITNESS),
      hosts.start(2, WITH_WITNESS),
      witness.startGroup({
        ...WITH_WITNESS,
        group: 1,
        machine: new KvMachine(),
      }),
    ]);
    await put(await first.catalog.create("a"), "served");
    const isReported = () =>
      [first, second].flatMap(({ catalog }) => catalog.member.problems())
        .some(({ subject }) => subject === "witness 3");
    await until(isReported);
  }));
