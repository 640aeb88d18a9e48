/**
 * Checks two requirements of the Raft paper: election timeouts are spread over
 * their whole range, and rarely expire on two members at the same time. The
 * kit's tables do not contain these requirements (see section 8 of
 * `kit/README.md`).
 *
 * @module
 */
import {
  EMPTY_CONF,
  INITIAL_HARD_STATE,
  RawNode,
} from "../../../src/core/mod.ts";
import type { Outcome } from "./run_kit.ts";

const ELECTION_TICKS = 10;
const RESTARTS = 500;
const ROUNDS = 1_000;
const MAX_COLLISIONS = 300;
const MEMBERS = [1, 2, 3, 4, 5];

/** The role of the node whose timeouts are checked. */
type Role = "follower" | "candidate";

/** Checks the distribution of timeouts for a source of random numbers. */
export function* runStatistics(random: () => number): Iterable<Outcome> {
  for (const role of ["follower", "candidate"] as const) {
    yield {
      path: "statistics",
      name: `timeouts of a ${role}`,
      failure: checkSpread(role, random),
    };
    yield {
      path: "statistics",
      name: `collisions of ${role}s`,
      failure: checkCollisions(role, random),
    };
  }
}

/**
 * Checks that every timeout from `electionTicks` to `2 * electionTicks - 1`
 * occurs, and no other one.
 */
function checkSpread(
  role: Role,
  random: () => number,
): string | undefined {
  const seen = new Set<number>();
  const node = startNode(1, random);
  for (let i = 0; i < RESTARTS; i++) seen.add(ticksUntilTimeout(node, role));
  const found = [...seen].sort((a, b) => a - b);
  const expected = Array.from(
    { length: ELECTION_TICKS },
    (_, i) => ELECTION_TICKS + i,
  );
  return found.join() === expected.join()
    ? undefined
    : `expected ${expected.join()}, found ${found.join()}`;
}

/** Checks that two of five members rarely share the shortest timeout. */
function checkCollisions(
  role: Role,
  random: () => number,
): string | undefined {
  const nodes = MEMBERS.map((id) => startNode(id, random));
  let collisions = 0;
  for (let i = 0; i < ROUNDS; i++) {
    const ticks = nodes.map((node) => ticksUntilTimeout(node, role));
    const first = Math.min(...ticks);
    if (ticks.filter((each) => each === first).length > 1) collisions++;
  }
  return collisions <= MAX_COLLISIONS
    ? undefined
    : `expected at most ${MAX_COLLISIONS} of ${ROUNDS}, found ${collisions}`;
}

/**
 * Returns the ticks from the reset of the timer until the node starts an
 * election.
 */
function ticksUntilTimeout(node: RawNode, role: Role): number {
  // A heartbeat of a newer term resets the timer of a follower. The start of an
  // election resets the timer of a candidate.
  if (role === "follower") hearLeader(node);
  else if (node.role !== "candidate") node.campaign();
  const { term } = node;
  for (let ticks = 1; ticks <= 4 * ELECTION_TICKS; ticks++) {
    node.tick();
    if (node.term > term) return ticks;
  }
  return Infinity;
}

function hearLeader(node: RawNode): void {
  const from = node.id === 1 ? 2 : 1;
  node.step({
    type: "heartbeat",
    from,
    to: node.id,
    term: node.term + 1,
    commitIndex: 0,
    round: 0,
    sentAt: 0,
  });
}

function startNode(id: number, random: () => number): RawNode {
  return new RawNode({
    id,
    random,
    config: {
      electionTicks: ELECTION_TICKS,
      preVote: false,
      checkQuorum: false,
      guardEmptyLog: false,
    },
    restored: {
      hardState: INITIAL_HARD_STATE,
      snapshot: { index: 0, term: 0, conf: { ...EMPTY_CONF, voters: MEMBERS } },
      firstIndex: 1,
      lastIndex: 0,
      prevTerm: 0,
      termRuns: [],
      tail: [],
      appliedIndex: 0,
    },
  });
}
