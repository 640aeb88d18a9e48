/**
 * Elections after members have moved. The change with the new address is
 * committed, but a running member may not know that, or may not have the entry.
 */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import type { Message } from "../../../../src/core/message.ts";
import {
  EMPTY_CONF,
  type Entry,
  type LogIndex,
  type MemberId,
  type Term,
} from "../../../../src/core/types.ts";
import { seededRandom } from "../../../../src/util/random.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  addressOf,
  memberAt,
  type TestGroup,
  type TestOptions,
  withWorld,
  type World,
  write,
} from "../../../support/host/world.ts";

/** What a member has on its disk when it starts. */
interface Stored {
  /**
   * Index of the last entry. `"outdated"` for a long log that has only entries
   * of the first term.
   */
  readonly last: LogIndex | "outdated";
  /** The last index that the member knows to be committed. */
  readonly commit: LogIndex;
  readonly term?: Term;
}

/** A group with three voters. Member 3 is down. */
interface Situation {
  /** The members that have moved, in the order of their log entries. */
  readonly moved: readonly MemberId[];
  readonly witness?: MemberId | undefined;
  readonly one: Stored;
  readonly two: Stored;
  readonly options?: TestOptions | undefined;
}

/** Index of the first entry with a new address. */
const FIRST_MOVE = 3;

function newAddress(id: MemberId): string {
  return `new-${id}:1`;
}

/**
 * Returns the log of the group: two entries, then the new addresses of the
 * moved members, then one more entry.
 */
function buildLog(moved: readonly MemberId[]): Entry[] {
  const moves = moved.map((id, at): Entry => ({
    type: "confChange",
    term: 2,
    index: FIRST_MOVE + at,
    change: {
      transition: "simple",
      steps: [{ type: "update", id, address: newAddress(id) }],
    },
  }));
  return [
    { type: "noop", term: 1, index: 1 },
    { type: "noop", term: 2, index: 2 },
    ...moves,
    { type: "noop", term: 2, index: FIRST_MOVE + moved.length },
  ];
}

/** Writes the data of a member to its disk. The host must be down. */
async function store(
  world: World,
  id: MemberId,
  { moved, witness }: Pick<Situation, "moved" | "witness">,
  { last, commit, term = 2 }: Stored,
): Promise<void> {
  const voters = [1, 2, 3];
  const conf = {
    ...EMPTY_CONF,
    voters,
    witnesses: witness === undefined ? [] : [witness],
    addresses: voters.map((one) => (memberAt(one))),
  };
  const entries = last === "outdated"
    ? [1, 2, 3, 4, 5, 6].map((index) =>
      ({ type: "noop", term: 1, index }) as const
    )
    : buildLog(moved).slice(0, last);
  const disk = world.disk(id);
  const storage = disk.storage();
  await storage.open({ deployment: "tests" });
  await storage.write([{
    group: 1,
    create: { id, snapshot: { index: 0, term: 0, conf } },
    hardState: { term, vote: null, commit },
    entries,
  }]);
  await storage.close();
  disk.crash();
}

/** Starts a member from its disk, at its new address if it has moved. */
async function start(
  world: World,
  id: MemberId,
  moved: readonly MemberId[],
  options: TestOptions = {},
): Promise<TestGroup> {
  const place = world.place(id);
  const isMoved = moved.includes(id);
  const address = isMoved ? newAddress(id) : addressOf(id);
  const host = { recovery: { moved: isMoved } };
  place.host = await world.startHost(address, place.disk, place.events, host);
  return await world.member(id, new Journal(), { ...options, members: [] });
}

/** Runs a test in a world with three hosts that are down. */
function withDisks(test: (world: World) => Promise<void>): Promise<void> {
  return withWorld(3, async (world) => {
    world.network.sendsStorageIds = true;
    for (const id of [1, 2, 3]) await world.crash(id);
    await test(world);
  });
}

/** Starts the members 1 and 2. They must elect a leader and commit a write. */
function elect(situation: Situation): Promise<void> {
  const { moved, one, options, two } = situation;
  return withDisks(async (world) => {
    await store(world, 1, situation, one);
    await store(world, 2, situation, two);
    const members: TestGroup[] = [];
    for (const id of [1, 2]) {
      members.push(await start(world, id, moved, options));
    }
    await write(world, await world.leader(members), ["a"]);
  });
}

/**
 * Returns all states that a member's disk can have in this test. The commit
 * index on the disk either includes all committed entries in the log, or ends
 * before the first new address.
 */
function diskStates(moved: readonly MemberId[], term: Term): Stored[] {
  const states: Stored[] = [{ last: "outdated", commit: 1, term }];
  const before = FIRST_MOVE - 1;
  const committed = before + moved.length;
  for (let last = before; last <= committed + 1; last++) {
    states.push({ last, commit: before, term });
    if (last === before) continue;
    states.push({ last, commit: Math.min(last, committed), term });
  }
  return states;
}

/** Returns the number of entries that a member shares with the group's log. */
function sharedBy({ last }: Stored): number {
  return last === "outdated" ? 1 : last;
}

/**
 * Returns the situations in which the members 1 and 2 can elect a leader: one of
 * them has all committed entries and is no witness.
 */
function situations(
  { moved, witness, options }: Pick<Situation, "moved" | "witness" | "options">,
  terms: readonly [Term, Term],
): Situation[] {
  const committed = FIRST_MOVE + moved.length - 1;
  return diskStates(moved, terms[0]).flatMap((one) =>
    diskStates(moved, terms[1]).flatMap((two) => {
      const longest = Math.max(sharedBy(one), sharedBy(two));
      const mayLead = witness !== 1 && sharedBy(one) === longest ||
        sharedBy(two) === longest;
      return longest >= committed && mayLead
        ? [{ moved, witness, one, two, options }]
        : [];
    })
  );
}

describe("a running quorum with moved members", () => {
  it("elects the voter with the longest log, although it does not know that the move is committed", () =>
    elect({
      moved: [1],
      one: { last: 2, commit: 2 },
      two: { last: 3, commit: 2 },
    }));

  it("elects a leader if the moved member is a witness", () =>
    elect({
      moved: [1],
      witness: 1,
      one: { last: 3, commit: 2 },
      two: { last: 3, commit: 2 },
    }));

  it("elects a leader if both members have moved and neither knows that the other's address is committed", () =>
    elect({
      moved: [1, 2],
      one: { last: 4, commit: 2 },
      two: { last: 4, commit: 2 },
    }));

  it("elects a moved candidate with an old term without pre-vote", () =>
    elect({
      moved: [1],
      one: { last: 3, commit: 2, term: 2 },
      two: { last: 2, commit: 2, term: 9 },
      options: { tuning: { preVote: false } },
    }));

  it("elects a leader after a group was stopped and started again on its host", () =>
    withDisks(async (world) => {
      const moved = [1];
      await store(world, 1, { moved }, { last: 2, commit: 2 });
      await store(world, 2, { moved }, { last: 3, commit: 2 });
      const first = await start(world, 2, moved);
      await world.value(first.stop());
      // The host now starts the group without the entries from its first start.
      const two = await world.member(2, new Journal(), { members: [] });
      const one = await start(world, 1, moved);
      await write(world, await world.leader([one, two]), ["a"]);
    }));

  it("commits without check-quorum when a moved follower starts late with an outdated leader address", () =>
    withDisks(async (world) => {
      const moved = [1, 2];
      const options = { tuning: { checkQuorum: false } };
      await store(world, 1, { moved }, { last: 3, commit: 2 });
      await store(world, 2, { moved }, { last: 5, commit: 2 });
      await store(world, 3, { moved }, { last: 4, commit: 2 });
      // The new leader's entries do not reach member 3.
      world.network.drop = ({ envelopes }) =>
        envelopes.some(({ message }) => message.type === "appendEntries");
      const two = await start(world, 2, moved, options);
      await start(world, 3, moved, options);
      await world.until("member 2 leads", () => two.status().role === "leader");
      await world.crash(3);
      world.network.drop = () => false;
      await start(world, 1, moved, options);
      await write(world, two, ["a"]);
    }));

  it("elects a leader while a new address is in the log, but the member still runs at its old address", () =>
    withDisks(async (world) => {
      await store(world, 1, { moved: [1] }, { last: 2, commit: 2 });
      await store(world, 2, { moved: [1] }, { last: 3, commit: 2 });
      const one = await start(world, 1, []);
      const two = await start(world, 2, []);
      await world.until("member 2 leads", () => two.status().role === "leader");
      assertEquals(one.status().leader, 2);
    }));

  const slow = { tuning: { preVote: false } };
  const groups = [
    { name: "one has moved", moved: [1], terms: [2, 2] },
    { name: "a witness has moved", moved: [1], witness: 1, terms: [2, 2] },
    { name: "both have moved", moved: [1, 2], terms: [2, 2] },
    { name: "old candidate", moved: [1], terms: [2, 9], options: slow },
    { name: "old voter", moved: [1], terms: [9, 2], options: slow },
  ] as const;
  for (const { name, terms, ...group } of groups) {
    it(`elects a leader whenever the logs of its members allow it (${name})`, async () => {
      const failed: Situation[] = [];
      for (const situation of situations(group, terms)) {
        await elect(situation).catch(() => failed.push(situation));
      }
      assertEquals(failed, []);
    });
  }
});

describe("two processes with the same member id", () => {
  it("never both get a member's vote in the same term (H58)", () =>
    withDisks(async (world) => {
      const { network } = world;
      const moved = [1];
      await store(world, 1, { moved }, { last: 3, commit: 2 });
      await store(world, 2, { moved }, { last: 3, commit: 2 });
      // Start member 1 at both addresses, so that the network knows its data
      // directory. Only the messages below are sent in its name.
      for (const places of [[], moved]) {
        await start(world, 1, places);
        await world.crash(1);
      }
      let member = await start(world, 2, moved);
      /** For each term, the addresses that got the member's vote. */
      const votes = new Map<Term, Set<string>>();
      network.onSend = ({ from, to, envelopes }) => {
        if (from !== addressOf(2)) return;
        for (const { message } of envelopes) {
          if (message.type !== "requestVoteResponse" || message.reject) {
            continue;
          }
          const { term } = message;
          votes.set(term, (votes.get(term) ?? new Set()).add(to));
        }
      };
      const random = seededRandom(7);
      const pick = <T>(...choices: readonly [T, ...T[]]): T =>
        choices[Math.floor(random() * choices.length)] ?? choices[0];
      for (let count = 0; count < 1_000; count++) {
        if (random() < 0.05) {
          await world.crash(2);
          member = await start(world, 2, moved);
        }
        const term = member.status().term + pick(0, 0, 1);
        const header = { from: 1, to: 2, term };
        const log = { lastLogIndex: pick(2, 3, 4), lastLogTerm: 2 };
        const message = pick<Message>(
          { type: "requestVote", ...header, ...log, transfer: true },
          { type: "requestPreVote", ...header, ...log },
          {
            type: "heartbeat",
            ...header,
            ...{ commitIndex: 0, round: 0, sentAt: 0 },
          },
        );
        const from = pick(addressOf(1), newAddress(1));
        network.inject(from, addressOf(2), [{ group: 1, message }]);
        if (random() < 0.5) await world.settle();
      }
      const both = [...votes].filter(([, addresses]) => addresses.size > 1);
      assertEquals(both, []);
      const winners = new Set([...votes.values()].flatMap((it) => [...it]));
      assertEquals(winners.size, 2);
    }));
});
