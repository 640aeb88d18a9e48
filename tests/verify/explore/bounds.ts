/**
 * The bounds and the scenario of a search.
 *
 * @module
 */
import {
  type ConfChange,
  type ConfState,
  EMPTY_CONF,
  type MemberId,
} from "../../../src/core/mod.ts";
import type { ConfigOverrides } from "../../../src/core/config.ts";
import { PROFILE } from "../../../src/core/profile.ts";

/** The type of the membership change in a search. */
export type ChangeKind = "none" | "add" | "remove" | "replace" | "demote";

/**
 * - `add`: a voter joins.
 * - `remove`: the last voter leaves.
 * - `replace`: both, through a joint configuration.
 * - `demote`: the last voter becomes a learner.
 */
export const CHANGE_KINDS: readonly ChangeKind[] = [
  "none",
  "add",
  "remove",
  "replace",
  "demote",
];

/**
 * Limits for each run in a search. Messages have no limits: a message that was
 * sent may be delivered at any later time, any number of times, or never.
 */
export interface Bounds {
  /** Number of voters at the start. */
  readonly members: number;
  /** The highest term for which members campaign. */
  readonly terms: number;
  /** Number of proposed commands. */
  readonly entries: number;
  /**
   * Number of crashes. A crashed member loses its pending writes and restarts.
   */
  readonly crashes: number;
  /**
   * Number of disk stalls. During a stall, each write of a member may become
   * durable at any later time. A stall ends when no write is pending, or when
   * the member crashes.
   */
  readonly stalls: number;
  /** Number of heartbeat rounds. */
  readonly heartbeats: number;
  /** The membership change, which is proposed at most once. */
  readonly change: ChangeKind;
  /** Whether campaigns start with a pre-vote (thesis §9.6). */
  readonly preVote: boolean;
}

/** The default bounds of a search. */
export const DEFAULT_BOUNDS: Bounds = {
  members: 3,
  terms: 2,
  entries: 1,
  crashes: 0,
  stalls: 0,
  heartbeats: 0,
  change: "none",
  preVote: false,
};

/**
 * The searches that run if no bounds are given. Each one visits all reachable
 * states.
 */
export const SUITE: readonly Bounds[] = [
  { ...DEFAULT_BOUNDS, entries: 2, crashes: 1 },
  { ...DEFAULT_BOUNDS, crashes: 1, stalls: 1 },
  { ...DEFAULT_BOUNDS, entries: 0, heartbeats: 1, preVote: true },
  {
    ...DEFAULT_BOUNDS,
    members: 2,
    entries: 2,
    crashes: 1,
    stalls: 1,
    heartbeats: 0,
  },
  ...CHANGE_KINDS.filter((change) => change !== "none").map((change) => ({
    ...DEFAULT_BOUNDS,
    members: 2,
    crashes: 1,
    change,
  })),
];

/** The initial state and the settings of a search. */
export interface Scenario {
  readonly bounds: Bounds;
  /** Ids of all members, including those that join later; ascending. */
  readonly ids: readonly MemberId[];
  /** The configuration at index 0. */
  readonly conf: ConfState;
  /** The membership change; `undefined` for none. */
  readonly change: ConfChange | undefined;
  readonly config: ConfigOverrides;
}

/** Creates the scenario for the given bounds. */
export function createScenario(bounds: Bounds): Scenario {
  const voters = Array.from({ length: bounds.members }, (_, i) => i + 1);
  const last = bounds.members;
  const joins = bounds.change === "add" || bounds.change === "replace";
  return {
    bounds,
    ids: joins ? [...voters, last + 1] : voters,
    conf: { ...EMPTY_CONF, voters },
    change: changeOf(bounds.change, last),
    config: {
      // The search starts elections itself, so ticks must never start one.
      electionTicks: 1_000,
      heartbeatTicks: 1,
      preVote: bounds.preVote,
      checkQuorum: false,
      stallTicks: 0,
      // The first two rules depend on time and on the order of ids, which the
      // search abstracts away. Without the third, majorities elect the first
      // leader too, so short schedules reach competing leaders.
      [PROFILE]: {
        adaptiveFlow: false,
        fastFailover: false,
        unanimousBootstrap: false,
      },
    },
  };
}

function changeOf(kind: ChangeKind, last: MemberId): ConfChange | undefined {
  switch (kind) {
    case "none":
      return undefined;
    case "add":
      return {
        transition: "auto",
        steps: [{ type: "addVoter", id: last + 1 }],
      };
    case "remove":
      return { transition: "auto", steps: [{ type: "remove", id: last }] };
    case "replace":
      return {
        transition: "implicit",
        steps: [
          { type: "addVoter", id: last + 1 },
          { type: "remove", id: last },
        ],
      };
    case "demote":
      return {
        transition: "auto",
        steps: [{ type: "addLearner", id: last }],
      };
  }
}
