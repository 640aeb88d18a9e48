/**
 * Deliberate bugs. They prove that the simulator can detect violations (H140).
 * The bugs only exist here: they use hooks of the simulator or replace methods
 * of the core and the sessions during a run. The core's own `check()` is
 * disabled meanwhile, so that the checkers must find the bugs.
 *
 * @module
 */
import { Inflights } from "../../../src/core/flow.ts";
import type { Message } from "../../../src/core/message.ts";
import { Raft } from "../../../src/core/raft.ts";
import { RaftLog } from "../../../src/core/raft_log.ts";
import { RawNode } from "../../../src/core/raw_node.ts";
import type { RawNodeOptions } from "../../../src/core/raft.ts";
import type { Ready } from "../../../src/core/ready.ts";
import type { Entry, EntryId, LogIndex } from "../../../src/core/types.ts";
import { Sessions } from "../../../src/rsm/sessions.ts";
import type { SimResult } from "../../../src/simulator/mod.ts";
import type { SimFailure } from "../../../src/simulator/mod.ts";
import type { SimHooks } from "../../../src/simulator/world/context.ts";
import { simulateNamed } from "./scenarios.ts";
import type { SimArguments } from "./arguments.ts";
import { simulateKv } from "./kv/run.ts";
import { REAL_PARTS } from "./real_links.ts";
import { runBuiltin } from "./run_builtin.ts";

/** A bug that can be enabled. */
export interface Bug {
  /** The wrong behaviour and the rule that it breaks. */
  readonly description: string;
  /** The kind of failure that the bug causes. */
  readonly breaks: SimFailure["kind"];
  readonly hooks?: SimHooks;
  /** Replaces methods. Returns a function that restores them. */
  readonly patch?: () => () => void;
}

/** All bugs, by their name on the command line. */
export const BUGS: Readonly<Record<string, Bug>> = {
  voteBeforePersisted: {
    description: "a member sends a vote before it is durable (H01, §3.8)",
    breaks: "safety",
    hooks: { onReady: (_, ready) => hasten(ready, "requestVoteResponse") },
  },
  acknowledgeBeforeFlush: {
    description:
      "a follower acknowledges entries before they are durable (H45)",
    breaks: "safety",
    hooks: { onReady: (_, ready) => hasten(ready, "appendEntriesResponse") },
  },
  commitOfEarlierTerm: {
    description:
      "a leader commits an entry of an earlier term by counting (H21)",
    breaks: "safety",
    patch: () => {
      const original = Raft.prototype.maybeCommit;
      return replace(Raft.prototype, "maybeCommit", function (this: Raft) {
        const index = this.tracker.quorumMatch();
        return this.log.runs.termAt(index) === this.term
          ? original.call(this)
          : this.log.commitTo(index);
      });
    },
  },
  conflictNotTruncated: {
    description: "a follower does not remove a conflicting suffix (§3.5)",
    breaks: "safety",
    patch: () => replace(RaftLog.prototype, "maybeAppend", appendBehind),
  },
  truncateOnShorterAppend: {
    description: "a shorter append truncates a follower's log (H23)",
    breaks: "safety",
    patch: () => {
      const original = RaftLog.prototype.maybeAppend;
      return replace(
        RaftLog.prototype,
        "maybeAppend",
        function (this: RaftLog, prev, entries) {
          const matched = original.call(this, prev, entries);
          if (matched !== undefined) cutBehind(this, matched);
          return matched;
        },
      );
    },
  },
  voteForShorterLog: {
    description: "a member votes for a candidate with an older log (§3.6.1)",
    breaks: "safety",
    patch: () => replace(RaftLog.prototype, "isUpToDate", () => true),
  },
  voteForgottenOnRestart: {
    description: "a restarted member votes again in the same term (H01)",
    breaks: "safety",
    hooks: {
      onRestore: (_, restored) => ({
        ...restored,
        hardState: { ...restored.hardState, vote: null },
      }),
    },
  },
  commitBeyondMatched: {
    description:
      "a follower commits entries that may differ from the leader's (H24)",
    breaks: "safety",
    hooks: { createCore: newGullibleFollower },
  },
  leaderCountsUnflushed: {
    description:
      "a leader counts its own entries before they are flushed (H41)",
    breaks: "safety",
    patch: () => {
      const original = Raft.prototype.appendCommands;
      return replace(
        Raft.prototype,
        "appendCommands",
        function (this: Raft, commands, bytes) {
          const first = original.call(this, commands, bytes);
          this.tracker.progress.get(this.id)?.maybeUpdate(this.log.lastIndex);
          return first;
        },
      );
    },
  },
  readBeforeCommitInTerm: {
    description:
      "a new leader answers reads before its first commit (H93, §6.4)",
    breaks: "safety",
    patch: () => replaceGetter(Raft.prototype, "committedInTerm", () => true),
  },
  sessionsNotInSnapshots: {
    description: "a snapshot does not contain the sessions (H70)",
    breaks: "safety",
    patch: () =>
      replace(Sessions.prototype, "fork", function (this: Sessions) {
        return new Sessions(this.limits);
      }),
  },
  retryAppliedAgain: {
    description: "a retried command of a session is applied again (H102)",
    breaks: "safety",
    patch: () => {
      const original = Sessions.prototype.admit;
      return replace(
        Sessions.prototype,
        "admit",
        function (this: Sessions, ...command) {
          const admission = original.apply(this, command);
          return admission.type === "retry"
            ? { type: "apply", dropped: [] }
            : admission;
        },
      );
    },
  },
  expiryByLocalCount: {
    description: "sessions expire by a local count of each member (H103)",
    breaks: "safety",
    patch: () => replace(Sessions.prototype, "admit", admitEachFewTimes()),
  },
  windowNeverReopens: {
    description: "acknowledgements do not free the append window (H32)",
    breaks: "liveness",
    patch: () => replace(Inflights.prototype, "freeThrough", () => {}),
  },
};

/** An enabled bug. */
export interface ActiveBug {
  readonly hooks: SimHooks;
  /** Disables the bug. */
  stop(): void;
}

/**
 * Enables a bug. Without a name, does nothing.
 *
 * @throws {RangeError} If no bug has this name.
 */
export function startBug(name?: string): ActiveBug {
  if (name === undefined) return { hooks: {}, stop() {} };
  const bug = Object.hasOwn(BUGS, name) ? BUGS[name] : undefined;
  if (bug === undefined) {
    throw new RangeError(
      `Cannot enable the bug "${name}": expected one of ${
        Object.keys(BUGS).join(", ")
      }`,
    );
  }
  const restoreCheck = replace(RawNode.prototype, "check", () => {});
  const restore = bug.patch?.();
  return {
    hooks: bug.hooks ?? {},
    stop() {
      restore?.();
      restoreCheck();
    },
  };
}

/** Makes each session table reject every tenth command. */
function admitEachFewTimes(): Sessions["admit"] {
  const original = Sessions.prototype.admit;
  const counts = new WeakMap<Sessions, number>();
  return function (this: Sessions, ref, ...rest) {
    const count = (counts.get(this) ?? 0) + 1;
    counts.set(this, count);
    return count % 10 === 0
      ? { type: "expired", lowWaterMark: ref.sequence }
      : original.call(this, ref, ...rest);
  };
}

/** Sends all messages of one type too early, without waiting for the write. */
function hasten(ready: Ready, type: Message["type"]): Ready {
  const isEarly = (message: Message) => message.type === type;
  return {
    ...ready,
    messages: [
      ...ready.messages,
      ...ready.messagesAfterPersist.filter(isEarly),
    ],
    messagesAfterPersist: ready.messagesAfterPersist.filter((message) =>
      !isEarly(message)
    ),
  };
}

function appendBehind(
  this: RaftLog,
  prev: EntryId,
  entries: readonly Entry[],
): LogIndex | undefined {
  if (!this.matches(prev)) return undefined;
  for (const entry of entries) {
    const isNext = entry.index === this.lastIndex + 1;
    if (isNext && entry.term >= this.runs.lastTerm) this.append(entry);
  }
  return Math.min(prev.index + entries.length, this.lastIndex);
}

function cutBehind(log: RaftLog, index: LogIndex): void {
  const from = Math.max(index, log.commitIndex) + 1;
  if (from > log.lastIndex) return;
  log.runs.truncate(from);
  log.tail.truncate(from);
  log.stableIndex = Math.min(log.stableIndex, from - 1);
  log.writtenIndex = Math.min(log.writtenIndex, from - 1);
}

/**
 * A follower that always adopts the leader's commit index, limited by the end
 * of its own log.
 */
function newGullibleFollower(options: RawNodeOptions): RawNode {
  const core = new RawNode(options);
  const original = core.step.bind(core);
  core.step = (message, timestamp?: number) => {
    const result = original(message, timestamp);
    if (message.type === "appendEntries" && core.leader === message.from) {
      const { from, to, term, commitIndex } = message;
      original({
        type: "heartbeat",
        from,
        to,
        term,
        commitIndex: Math.min(commitIndex, core.lastIndex),
        round: 0,
        sentAt: 0,
      });
    }
    return result;
  };
  return core;
}

/** Replaces a method. Returns a function that restores it. */
export function replace<T extends object, K extends keyof T>(
  prototype: T,
  name: K,
  method: T[K],
): () => void {
  const original = prototype[name];
  prototype[name] = method;
  return () => {
    prototype[name] = original;
  };
}

/** Replaces a getter. Returns a function that restores it. */
function replaceGetter(
  prototype: object,
  name: string,
  get: () => unknown,
): () => void {
  const original = Object.getOwnPropertyDescriptor(prototype, name);
  if (original === undefined) {
    throw new RangeError(
      `Cannot replace the getter "${name}": it does not exist`,
    );
  }
  Object.defineProperty(prototype, name, { ...original, get });
  return () => {
    Object.defineProperty(prototype, name, original);
  };
}

/** Runs one seed with the options of the command line. */
export async function runSeed(
  seed: number,
  args: Pick<SimArguments, "overrides" | "bug"> & Partial<SimArguments>,
): Promise<SimResult> {
  const { machine, overrides, scenario } = args;
  if (scenario !== undefined) {
    const options = { seed, overrides, parts: REAL_PARTS };
    return await simulateNamed(scenario, options);
  }
  const { hooks, stop } = startBug(args.bug);
  const options = { seed, overrides, hooks, parts: REAL_PARTS };
  try {
    return machine === "kv"
      ? (await simulateKv(options)).result
      : await runBuiltin(options);
  } finally {
    stop();
  }
}
