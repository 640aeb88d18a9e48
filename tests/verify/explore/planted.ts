/**
 * Deliberate bugs, which prove that the search can find violations (H140). They
 * are added around the core or patched into it, so the library does not contain
 * them.
 *
 * @module
 */
import type { Message } from "../../../src/core/mod.ts";
import { RaftLog } from "../../../src/core/raft_log.ts";
import type { Bounds } from "./bounds.ts";
import type { Hooks } from "./member.ts";

/** A deliberate bug, and the bounds within which the search finds it. */
export interface PlantedBug {
  /** What is wrong, and which rule it breaks. */
  readonly description: string;
  readonly bounds: Partial<Bounds>;
  readonly hooks?: Hooks;
  /** Patches the core. Returns a function that removes the patch. */
  readonly patch?: () => () => void;
}

/** All deliberate bugs by name. */
export const PLANTED_BUGS: Readonly<Record<string, PlantedBug>> = {
  voteBeforePersisted: {
    description: "a member sends its vote before it is durable (H01, §3.8)",
    bounds: { terms: 1, entries: 0, crashes: 1, stalls: 1 },
    hooks: hasten("requestVoteResponse"),
  },
  acknowledgeBeforePersisted: {
    description: "a member acknowledges entries before they are durable (§3.8)",
    bounds: { terms: 1, entries: 0, crashes: 0, stalls: 1 },
    hooks: hasten("appendEntriesResponse"),
  },
  voteForShorterLog: {
    description: "a member votes for a candidate with a shorter log (§3.6.1)",
    bounds: { terms: 2, entries: 0, crashes: 0, stalls: 0 },
    patch: () => {
      const original = RaftLog.prototype.isUpToDate;
      RaftLog.prototype.isUpToDate = () => true;
      return () => {
        RaftLog.prototype.isUpToDate = original;
      };
    },
  },
};

/** Sends all messages of one type too early, without waiting for the write. */
function hasten(type: Message["type"]): Hooks {
  const isEarly = (message: Message) => message.type === type;
  return {
    onReady: (ready) => ({
      ...ready,
      messages: [
        ...ready.messages,
        ...ready.messagesAfterPersist.filter(isEarly),
      ],
      messagesAfterPersist: ready.messagesAfterPersist
        .filter((message) => !isEarly(message)),
    }),
  };
}
