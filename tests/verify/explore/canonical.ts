/**
 * Computes keys for the states of members. Members with equal keys react in the
 * same way to all further inputs, and no check can distinguish them.
 * `explore_test.ts` verifies this.
 * @module
 */
import type { Entry, MemberId } from "../../../src/core/mod.ts";
import type { Progress } from "../../../src/core/progress.ts";
import type { Raft } from "../../../src/core/raft.ts";
import { describeEntry } from "./actions.ts";
import type { Member, Write } from "./member.ts";
import { stable } from "./stable.ts";

/**
 * Fields of the core that are not part of a member's key. `id`, `config` and
 * `profile` never change. `log` and `tracker` are encoded separately. The tick
 * counters have no effect, because a search has fewer ticks than an election
 * timeout.
 */
const LEFT_OUT: ReadonlySet<string> = new Set([
  "id",
  "config",
  "profile",
  "log",
  "tracker",
  "electionElapsed",
  "heartbeatElapsed",
  "electionTimeout",
  // These features are off in a search: reads, the detection of hanging disks,
  // quiescing and witnesses.
  "readOnly",
  "disk",
  "isHostStalled",
  "hasHandedOver",
  "quiescence",
  "witnessFilter",
]);

/** Fields of `Progress` that are not part of a member's key. */
const LEFT_OUT_OF_PROGRESS: ReadonlySet<string> = new Set([
  // The window of appends in flight matters only when it is full. This does not
  // happen in a search.
  "inflights",
  // The next four fields have no effect in a search. They belong to adaptive
  // flow control, quorum checks and the detection of silent members.
  "batch",
  "delivery",
  "recentActive",
  "catchUp",
  // A search has no clock.
  "timestamps",
]);

/**
 * Returns the key of a member. Messages that the member has already sent are
 * not part of the key.
 */
export function memberKey(member: Member): string {
  const { hardState, entries, writes, decided, led, decision } = member;
  return JSON.stringify([
    raftKey(member.raft),
    [hardState.term, hardState.vote, hardState.commit, logKey(entries)],
    writes.map(writeKey),
    decided.join(),
    led,
    decision,
  ]);
}

function writeKey({ hardState, entries, messages, own }: Write): unknown {
  return [
    hardState === undefined
      ? 0
      : [hardState.term, hardState.vote, hardState.commit],
    entries[0]?.index ?? 0,
    logKey(entries),
    [...messages.keys()].sort(),
    [...own.keys()].sort(),
  ];
}

function logKey(entries: readonly Entry[]): string {
  return entries.map(describeEntry).join();
}

function raftKey(raft: Raft): unknown {
  const { log, tracker, role } = raft;
  if (raft.readOnly.count > 0) throw new Error("Cannot explore reads");
  // Votes matter only to a candidate, and progress only to a leader. Both are
  // reset before their next use.
  const isCandidate = role === "candidate" || role === "preCandidate";
  return [
    fieldsOf(raft, LEFT_OUT),
    logKey(entriesOf(raft)),
    [log.stableIndex, log.writtenIndex, log.commitIndex],
    [log.applyingIndex, log.appliedIndex],
    stable(tracker.conf),
    isCandidate ? [...tracker.votes].sort(([a], [b]) => a - b) : 0,
    role === "leader"
      ? tracker.members.map((id) => progressKey(id, tracker.progress.get(id)))
      : 0,
  ];
}

/** Returns the whole log, which is always in memory here. */
export function entriesOf({ log }: Raft): Entry[] {
  const entries: Entry[] = [];
  for (let i = log.firstIndex; i <= log.lastIndex; i++) {
    const entry = log.tail.at(i);
    if (entry === undefined) throw new Error(`Cannot find entry ${i}`);
    entries.push(entry);
  }
  return entries;
}

function progressKey(id: MemberId, progress: Progress | undefined): unknown {
  if (progress === undefined) return [id];
  if (progress.inflights.full) {
    throw new Error(`Cannot explore: too many appends to ${id} are in flight`);
  }
  return [id, fieldsOf(progress, LEFT_OUT_OF_PROGRESS)];
}

function fieldsOf(value: object, leftOut: ReadonlySet<string>): string[] {
  return Object.entries(value).filter(([name]) => !leftOut.has(name))
    .map(([name, field]) => `${name}=${stable(field)}`);
}
