/**
 * The guided scenarios. `tests/integration/docs/playground_scenarios_test.ts` checks the claims
 * of each chapter.
 *
 * @module
 */
import { Director } from "./director.ts";
import { leaderOf } from "./frame.ts";
import type { Action, Setup } from "./script.ts";

export interface Scenario {
  readonly id: string;
  readonly name: string;
  readonly setup: Setup;
  readonly direct: (director: Director) => Promise<void>;
}

export const SCENARIOS: readonly Scenario[] = [{
  id: "election",
  name: "Election",
  setup: { seed: 1, size: 5, rules: "balsa" },
  direct: election,
}, {
  id: "partition",
  name: "Partitioned leader",
  setup: { seed: 1, size: 5, rules: "balsa" },
  direct: partition,
}, {
  id: "figure8",
  name: "Figure 8",
  setup: { seed: 1, size: 5, rules: "paper" },
  direct: figure8,
}];

export async function record({ setup, direct }: Scenario): Promise<Director> {
  const director = new Director(setup);
  await direct(director);
  return director;
}

/** Elects the first leader, which commits a no-op and a configuration entry. */
async function bootstrap(director: Director, leader: number): Promise<void> {
  await director.act(["campaign", leader]);
  await director.untilCommitted(2);
}

async function election(director: Director): Promise<void> {
  const untilRole = (role: string) =>
    director.until(({ members }) => members.some((it) => it.role === role));
  await bootstrap(director, 1);
  await director.say(
    "S1 leads term 1",
    "The ring around each follower is its election timer, which restarts whenever the follower hears from the leader. Next, S1 will crash.",
  );
  await director.act(["crash", 1]);
  await director.wait(350);
  await director.say(
    "The heartbeats stop",
    "S1 has crashed, and the timers are running down. Each timeout is random, so one follower usually acts before the others.",
  );
  await untilRole("preCandidate");
  await director.say(
    "A pre-vote comes first",
    "The first follower to time out asks whether the others would vote for it. It stays in term 1 for now, so a member that cannot win never disrupts the cluster.",
  );
  await untilRole("candidate");
  await director.say(
    "The election begins",
    "A majority has agreed. The candidate starts term 2, votes for itself and requests the other votes. Each member votes at most once per term.",
  );
  await untilRole("leader");
  await director.say(
    "Three of five votes win",
    "The new leader immediately appends a no-op entry. Its outline is dashed because it is not committed yet.",
  );
  await director.untilCommitted(3);
  await director.act(["restart", 1]);
  await director.untilCommitted(3);
  await director.say(
    "S1 returns as a follower",
    "The no-op was committed without S1. After a restart, S1 has learned of term 2 and caught up. Now try crashing three members: the remaining two cannot elect a leader.",
  );
}

async function partition(director: Director): Promise<void> {
  const border = (verb: "cut" | "heal") =>
    [1, 2].flatMap((a) => [3, 4, 5].map((b): Action => [verb, a, b]));
  await bootstrap(director, 1);
  await director.act(["write", 1]);
  await director.untilCommitted(3);
  await director.say(
    "A healthy cluster",
    "S1 is the leader, and all five members have applied x=1. Next, a partition will separate S1 and S2 from the rest.",
  );
  await director.act(...border("cut"), ["write", 1]);
  await director.untilMember(2, ({ log }) => log.length === 4);
  await director.say(
    "The minority cannot commit",
    "S1 accepts y=2 and replicates it to S2. Two of five members are not a majority, so nobody applies the entry and the client keeps waiting.",
  );
  await director.until((frame) => (leaderOf(frame)?.term ?? 0) > 1);
  await director.wait(60);
  await director.act(["write", 4]);
  await director.until(({ requests }) => requests[2]?.outcome === "committed");
  await director.say(
    "The majority moves on",
    "S3, S4 and S5 have elected a new leader and committed z=3. The logs now disagree at index 4, but only one side can commit, so there is no split brain.",
  );
  await director.until(({ requests }) => requests[1]?.outcome !== "pending");
  await director.say(
    "The outcome of y=2 is unknown",
    "S1 has stepped down because it no longer hears from a majority. It cannot tell whether another leader will commit y=2, so it reports the outcome as unknown.",
  );
  await director.act(...border("heal"));
  await director.untilCommitted(5);
  await director.say(
    "The partition heals",
    "S1 and S2 have replaced y=2 with the new leader's entries. All five logs agree again, and both acknowledged writes have survived.",
  );
}

/** Figure 8 of "In Search of an Understandable Consensus Algorithm". */
async function figure8(director: Director): Promise<void> {
  const elect = async (id: number) => {
    await director.act(["campaign", id]);
    await director.untilMember(id, ({ role }) => role === "leader");
  };
  const comeBack = async (id: number) => {
    // The first campaign fails: it is for the term that the member has missed.
    await director.act(["restart", id], ["campaign", id]);
    await director.wait(120);
    await elect(id);
  };
  const dropAppendsTo = (...ids: number[]) => {
    director.drops = ({ type, to }) =>
      type === "appendEntries" && ids.includes(to);
  };
  await bootstrap(director, 2);
  await elect(1);
  await director.untilCommitted(3);
  await director.say(
    "Is a majority enough?",
    "Figure 8 of the Raft paper shows how an entry can be lost although a majority stores it. To reproduce it, this run disables pre-vote and check-quorum, sends one entry per message and forces each election. Watch index 4, which is index 2 in the paper.",
  );
  dropAppendsTo(3, 4, 5);
  await director.act(["write", 1]);
  await director.untilMember(2, ({ log }) => log.length === 4);
  await director.say(
    "(a) S1 replicates x=1 to S2",
    "S1 leads term 2 and has appended x=1 at index 4. The messages to S3, S4 and S5 were dropped.",
  );
  dropAppendsTo(1, 2, 3, 4, 5);
  await director.act(["crash", 1]);
  await elect(5);
  await director.say(
    "(b) S5 wins term 3",
    "S1 has crashed, and S3 and S4 have elected S5. Every new Balsa leader appends a no-op, so that is the competing entry at index 4. It reaches no other member.",
  );
  await director.act(["crash", 5]);
  await comeBack(1);
  dropAppendsTo(4);
  await director.untilMember(1, ({ matched }) => matched[3] === 4);
  await director.say(
    "(c) On a majority, but not committed",
    "S5 has crashed, and S1 leads term 4. It knows that three members store x=1, but a leader commits by counting replicas only for entries of its own term. Its no-op has reached S2 (unlike in the paper) and is on its way to S3.",
  );
  dropAppendsTo(3, 4);
  await director.act(["crash", 1]);
  await comeBack(5);
  director.drops = undefined;
  await director.untilCommitted(5);
  await director.say(
    "(d) S5 overwrites x=1",
    "The no-op was dropped, and S1 crashed again. S5 won term 5 because its last entry had a higher term than those of S3 and S4. It has now overwritten index 4 on every running member.",
  );
  await director.act(["restart", 1]);
  await director.untilCommitted(5);
  await director.say(
    "No acknowledged write was lost",
    "x=1 is gone, but it was never applied or acknowledged. For the paper's other ending, (e), go back to (c) and choose “Take over”. The no-op then reaches S3, which lets S1 commit both entries, and S5 cannot win with its old log.",
  );
}
