/**
 * Feeds forged messages into working groups. A forged message may mislead a
 * member, because Raft trusts its members, but must never trip an assertion,
 * immediately or later.
 */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import type { Message } from "../../../src/core/message.ts";
import type { RawNode } from "../../../src/core/raw_node.ts";
import {
  type ConfChange,
  type ConfState,
  EMPTY_CONF,
  type Entry,
} from "../../../src/core/types.ts";
import { SimRandom } from "../../../src/simulator/base/prng.ts";
import { bytes, FakeHostCluster } from "../../support/core/cluster.ts";
import { scaled } from "../../support/effort.ts";

const SEEDS = scaled(600);
const STEPS = 150;
const IDS = [1, 2, 3, 4];

/** Draws messages whose numbers are mostly close to the receiver's state. */
class Forger {
  readonly #random: SimRandom;
  readonly #node: RawNode;

  constructor(random: SimRandom, node: RawNode) {
    this.#random = random;
    this.#node = node;
  }

  message(): Message {
    const random = this.#random;
    const { id: to, leader } = this.#node;
    const from = leader !== null && random.chance(0.4) ? leader : this.#id();
    const head = { from, to, term: this.#term() };
    const [index, other, term] = [this.#index(), this.#index(), this.#term()];
    const flag = random.chance(0.5);
    const last = { ...head, lastLogIndex: index, lastLogTerm: term };
    const vote = { ...head, reject: flag, committed: { index, term } };
    const times = { ...head, round: random.below(3), sentAt: other };
    const recheck = random.chance(0.5) || undefined;
    const hint = { hintIndex: other, hintTerm: term, recheck };
    const snapshot = { index, term, conf: this.#conf() };
    const change = flag ? null : { change: this.#change(), force: true };
    const commands = flag ? [bytes("x")] : [];
    const reason = random.pick(["removed", "replacedDisk"] as const);
    return random.pick<Message>([
      { type: "requestVote", ...last, transfer: flag },
      { type: "requestPreVote", ...last },
      { type: "requestVoteResponse", ...vote },
      { type: "requestPreVoteResponse", ...vote },
      { type: "appendEntries", ...head, ...this.#append(), commitIndex: other },
      { type: "appendEntries", ...head, ...this.#append(), commitIndex: 0 },
      { type: "appendEntriesResponse", ...head, reject: true, index, ...hint },
      { type: "appendEntriesResponse", ...head, reject: false, index, ...hint },
      { type: "heartbeat", ...times, commitIndex: index, leaderCommit: other },
      { type: "heartbeatResponse", ...times, leaseMs: index },
      { type: "installSnapshot", ...head, snapshot },
      { type: "timeoutNow", ...head },
      { type: "transferLeadership", ...head, target: this.#id() },
      { type: "propose", ...head, requestId: 0, commands, change },
      { type: "readIndex", ...head, context: index },
      { type: "readIndexResponse", ...head, context: other, index },
      { type: "removed", ...head, reason, version: random.below(2) },
      { type: "quiesce", ...head, commitIndex: index },
    ]);
  }

  #append() {
    const random = this.#random;
    const prevLogIndex = Math.min(this.#index(), 2 ** 52);
    const prevLogTerm = this.#node.termAt(prevLogIndex) ?? this.#term();
    const entries = Array.from({ length: random.below(4) }, (_, at) => {
      const id = { index: prevLogIndex + 1 + at, term: this.#term() };
      return random.pick<Entry>([
        { type: "noop", ...id },
        { type: "omitted", ...id },
        { type: "command", ...id, data: bytes("forged") },
        { type: "confChange", ...id, change: this.#change() },
      ]);
    });
    return { prevLogIndex, prevLogTerm, entries, bootstrapConf: this.#conf() };
  }

  #change(): ConfChange {
    const random = this.#random;
    const types = ["addVoter", "addLearner", "addWitness", "remove"] as const;
    const steps = Array.from(
      { length: random.below(3) },
      () => ({ type: random.pick(types), id: this.#id() }),
    );
    return { transition: random.pick(["auto", "explicit"] as const), steps };
  }

  #conf(): ConfState {
    const some = (probability: number) =>
      IDS.filter(() => this.#random.chance(probability));
    const roles = {
      voters: some(0.7),
      witnesses: some(0.08),
      removed: some(0.05),
    };
    return { ...EMPTY_CONF, ...roles, clusterId: this.#random.below(2) };
  }

  #id(): number {
    return this.#random.pick(IDS);
  }

  #term(): number {
    return this.#near(this.#node.term);
  }

  #index(): number {
    const { commitIndex, lastIndex } = this.#node;
    return this.#near(this.#random.pick([commitIndex, lastIndex]));
  }

  #near(value: number): number {
    const random = this.#random;
    if (random.chance(0.06)) return random.pick([0, Number.MAX_SAFE_INTEGER]);
    return Math.max(0, value + random.pick([-2, -1, 0, 0, 0, 0, 0, 1, 2]));
  }
}

function attack(seed: number): void {
  const random = new SimRandom(seed);
  const config = {
    preVote: random.chance(0.5),
    checkQuorum: random.chance(0.5),
    maxInflightCount: random.pick([1, 256]),
    quiesceTicks: random.pick([0, 10]),
    leaseMs: random.pick([0, 100]),
  };
  const witnesses = random.chance(0.2) ? [3] : [];
  const cluster = new FakeHostCluster(3, { config, conf: { witnesses } });
  if (random.chance(0.9)) cluster.elect(1);
  for (let step = 0; step < STEPS; step++) {
    const id = random.between(1, 3);
    const node = cluster.node(id);
    random.pick([
      () => node.step(new Forger(random, node).message()),
      () => node.step(new Forger(random, node).message()),
      () => node.propose([bytes("a")]),
      () => node.readIndex(step),
      () => node.tick(step),
      () => random.chance(0.1) && node.campaign(),
    ])();
    if (random.chance(0.7)) work(cluster, random);
  }
}

/**
 * Processes the Readys of all members and delivers most messages. Calls no
 * `check()`, whose rules assume correct members.
 */
function work(cluster: FakeHostCluster, random: SimRandom): void {
  for (const { node } of cluster.members.values()) {
    if (!node.hasReady()) continue;
    const ready = node.ready();
    node.persisted(ready.number);
    if (ready.snapshot !== undefined) node.applied(ready.snapshot.index);
    for (const entry of ready.committedEntries) {
      if (entry.type === "confChange") {
        node.applyConfChange(entry.change, entry.index);
      }
      node.applied(entry.index);
    }
    for (const message of [...ready.messages, ...ready.messagesAfterPersist]) {
      if (random.chance(0.1)) continue;
      cluster.members.get(message.to)?.node.step(message);
    }
  }
}

describe("RawNode.step()", () => {
  it("never trips an assertion on a forged message", () => {
    const failures: string[] = [];
    for (let seed = 1; seed <= SEEDS; seed++) {
      try {
        attack(seed);
      } catch (error) {
        failures.push(`seed ${seed}: ${error}`);
      }
    }
    assertEquals(failures, []);
  });
});
