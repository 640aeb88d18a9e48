/**
 * The Raft protocol as a pure, synchronous state machine, for programs that
 * have their own event loop, storage and network.
 *
 * A {@linkcode RawNode} takes ticks, messages and proposals. It returns a
 * {@linkcode Ready}: what to write, what to send before and after the write,
 * and what to apply. It reads no clock and does no I/O. The caller provides the
 * random numbers.
 *
 * Start the initial members with the same `voters`, in ascending order. Start a
 * member that joins later with {@linkcode EMPTY_CONF}, and add it with
 * `proposeConfChange` on the leader. It learns the configuration from the log or
 * from a snapshot. If it started with a configuration that lists itself, it
 * would ignore snapshots from before its addition and might never catch up.
 *
 * The core never sees the data of a snapshot. When it sends `installSnapshot`,
 * transfer the data of `message.snapshot` yourself, and call `reportSnapshot`
 * with the result. On the receiver, pass the message to `step` only after all of
 * the data has arrived.
 *
 * The core defines no encoding for its entries and messages. Before you store or
 * send them, read `docs/reference/compatibility.md`.
 *
 * Sections such as "thesis §6.4" refer to
 * [Ongaro's thesis about Raft](https://github.com/ongardie/dissertation).
 *
 * @example A group with a single voter
 * ```ts
 * import { EMPTY_CONF, INITIAL_HARD_STATE, RawNode } from "@balsa/raft/core";
 * import assert from "node:assert/strict";
 *
 * const node = new RawNode({
 *   id: 1,
 *   random: () => 0.5,
 *   restored: {
 *     hardState: INITIAL_HARD_STATE,
 *     snapshot: { index: 0, term: 0, conf: { ...EMPTY_CONF, voters: [1] } },
 *     firstIndex: 1,
 *     lastIndex: 0,
 *     prevTerm: 0,
 *     termRuns: [],
 *     tail: [],
 *     appliedIndex: 0,
 *   },
 * });
 * node.campaign();
 * while (node.hasReady()) {
 *   const ready = node.ready();
 *   // Here: write ready.hardState and ready.entries, flush, send messages.
 *   node.persisted(ready.number);
 *   for (const entry of ready.committedEntries) {
 *     if (entry.type === "confChange") {
 *       node.applyConfChange(entry.change, entry.index);
 *     }
 *     // Here: apply a command to your state machine.
 *     node.applied(entry.index);
 *   }
 * }
 * assert.equal(node.role, "leader");
 * assert.equal(node.appliedIndex, 1);
 * ```
 *
 * @module
 */
export { type CoreConfig, DEFAULT_CONFIG } from "./config.ts";
export { InvariantError } from "./invariant.ts";
export type { Removal } from "./state/removal.ts";
export type {
  DropReason,
  Message,
  RemovalReason,
  StepResult,
} from "./message.ts";
// The API reference omits these, but tsc must be able to name a narrowed
// `Message`.
export type {
  AppendEntries,
  AppendEntriesResponse,
  Heartbeat,
  HeartbeatResponse,
  InstallSnapshot,
  Propose,
  ProposeResponse,
  Quiesce,
  ReadIndex,
  ReadIndexResponse,
  Removed,
  RequestPreVote,
  RequestPreVoteResponse,
  RequestVote,
  RequestVoteResponse,
  TimeoutNow,
  TransferLeadership,
} from "./message.ts";
export type { ProgressState } from "./progress.ts";
export { RawNode } from "./raw_node.ts";
export type { RawNodeOptions } from "./raft.ts";
export type {
  ForwardResponse,
  Load,
  ProposeOutcome,
  ReadState,
  Ready,
  RestoredState,
} from "./ready.ts";
export type { CoreStatus, ProgressStatus } from "./status.ts";
export {
  type AppliedConf,
  type ChangeGuard,
  type CommandEntry,
  type ConfChange,
  type ConfChangeEntry,
  type ConfChangeStep,
  type ConfState,
  EMPTY_CONF,
  type Entry,
  entryBytes,
  type EntryId,
  type HardState,
  INITIAL_HARD_STATE,
  type LogConflict,
  type LogIndex,
  type MemberAddress,
  type MemberId,
  type MemberStorageId,
  type NoopEntry,
  type OmittedEntry,
  type ProposedChange,
  type Role,
  type SnapshotMeta,
  type SoftState,
  type Term,
  type TermRun,
} from "./types.ts";
