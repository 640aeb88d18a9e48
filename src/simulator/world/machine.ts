/**
 * Wraps the state machine under test, to observe both the machine and the
 * production runner that calls it.
 *
 * @module
 */
import { encodeCbor } from "../../codec/cbor.ts";
import { messageOf } from "../../contracts/errors.ts";
import {
  internalsOf,
  type MachineFork,
  setInternals,
} from "../../contracts/machine_internals.ts";
import type { NamedCall, Subscriber } from "../../contracts/named_calls.ts";
import {
  type CommittedCommand,
  type DueCommands,
  type Schema,
  type SnapshotSource,
  type StateMachine,
  toParser,
} from "../../contracts/state_machine.ts";
import type { Entry, LogIndex, MemberId, Term } from "../../core/types.ts";
import { parseEffect } from "../../machines/define/calls.ts";
import { TURN_MS } from "../../host/limits/turn_budget.ts";
import { CommandCodec, decodeEntry } from "../../rsm/command_codec.ts";
import type { ApplyOutcome, MachineRunner } from "../../rsm/machine_runner.ts";
import { isOutdated } from "../../rsm/versions.ts";
import type { SimRandom } from "../base/prng.ts";
import { mix32 } from "../base/trace_hash.ts";
import { fail } from "../base/violation.ts";
import type { AnyMachine } from "../base/workload.ts";
import type { TrackedQuery } from "../checks/copied_queries.ts";
import {
  describeEntry,
  type EntryEffect,
  type MachineRun,
  type StateDigest,
} from "../checks/machine_checks.ts";
import type { MemberView } from "../checks/member_view.ts";
import type { SimProcess } from "../platform/process.ts";
import type { GroupContext } from "./context.ts";
import type { Handlers } from "./handlers.ts";
import { finish } from "../../codec/hash.ts";
import { isInstance } from "../../util/realm.ts";

/** One in this many requests uses up the budget of the leader's turn. */
const SLOW_EVERY = 5;

export interface MachinePlace {
  readonly member: MemberView;
  readonly process: SimProcess;
  readonly random: SimRandom;
}

export type AnyRunner = Pick<
  MachineRunner<unknown, unknown, unknown, unknown>,
  "appliedIndex" | "historyId" | "isReplaying" | "sessionChecksum"
>;

export class WatchedMachine
  implements StateMachine<unknown, unknown, TrackedQuery, unknown> {
  /** The clients and `dueCommands` have already parsed the commands. */
  readonly command: Schema<unknown> = { parse: (parsed) => parsed };
  readonly commandVersion: number | undefined;
  readonly skipRevisions?: (
    count: number,
    index: LogIndex,
  ) => void | Promise<void>;
  readonly close?: () => void | Promise<void>;
  readonly eventsOf?: (command: unknown) => readonly unknown[];
  readonly checksum?: () => number;
  readonly dueCommands?: (
    now: number,
    term: Term,
    stalledMs: number,
    version: number,
  ) => DueCommands<unknown> | undefined;
  readonly handlers: Handlers;
  readonly #machine: AnyMachine;
  /** Set if the log can contain the commands of another release. */
  readonly #codec: CommandCodec<unknown> | undefined;
  readonly #group: GroupContext;
  readonly #member: MemberView;
  readonly #process: SimProcess;
  readonly #random: SimRandom;
  /** The machine's own reply for each copy that the host has got. */
  readonly #answers = new WeakMap<object, unknown>();
  /** Whether the machine receives one command at a time. */
  readonly #isSplit: boolean;
  /** Indexes of the commands that the machine has applied since its start. */
  readonly #ran = new Set<LogIndex>();
  /** The runner of the production host. `undefined` until `watch`. */
  #runner: AnyRunner | undefined;
  /** Index of the snapshot that the state was restored from. */
  #restoredThrough: LogIndex = 0;
  /** Identifies this machine in the checks. */
  #reporter: MachineRun;
  /** The latest batch of entries that the runner has started to apply. */
  #batch: readonly Entry[] = [];
  #isOpen = false;
  /** While set, `apply` does not return. */
  #hang: { readonly over: Promise<void>; readonly end: () => void } | undefined;
  #isSpared = false;
  /** Term in which the machine was last forked. */
  #forkedIn: Term | undefined;
  /** True while a call of `apply` waits for {@linkcode heal}. */
  isHanging = false;

  constructor(
    handlers: Handlers,
    group: GroupContext,
    { member, process, random }: MachinePlace,
  ) {
    const { machine } = handlers;
    this.handlers = handlers;
    this.#machine = machine;
    this.commandVersion = machine.commandVersion;
    const internals = internalsOf(machine);
    const { defined, effects } = internals;
    if (group.world.workload.releaseCount === 2 && effects === undefined) {
      this.#codec = new CommandCodec(machine);
    }
    setInternals(this, {
      ...internals,
      effects: effects &&
        { ...effects, fork: () => this.#watchFork(effects.fork()) },
      defined: defined && {
        ...defined,
        checkRelease: (bytes) => handlers.checkRelease(bytes),
        prerequisiteOf: (copy) =>
          defined.prerequisiteOf(this.#answers.get(copy as object)),
        // `Handlers` reports the problems. It also makes handlers slow on purpose,
        // which must not fail their calls.
        problems: () => [],
        attach: () => {},
      },
    });
    this.#group = group;
    this.#member = member;
    this.#process = process;
    this.#random = random;
    this.#isSplit = random.chance(0.5) ||
      handlers.audit !== undefined;
    this.#reporter = group.machines.started(member.id, handlers.release);
    // Shutdown takes a different path if the machine has `close`, so test both.
    if (machine.close !== undefined || machine.appliedIndex !== undefined) {
      this.close = () => {
        this.#expectOpen("close");
        this.#isOpen = false;
        return this.#work(machine.close?.());
      };
    }
    if (machine.skipRevisions !== undefined) {
      this.skipRevisions = (count, index) =>
        machine.skipRevisions?.(count, index);
    }
    if (machine.checksum !== undefined) {
      this.checksum = () => {
        group.world.marks.hit("stateChecked");
        return machine.checksum?.() ?? 0;
      };
    }
    const eventsOf = machine.eventsOf?.bind(machine);
    if (eventsOf !== undefined) this.eventsOf = eventsOf;
    if (machine.dueCommands !== undefined) {
      const parse = toParser(machine.command);
      this.dueCommands = (now, term, stalledMs, version) => {
        const due = machine.dueCommands?.(now, term, stalledMs, version);
        if (due?.commands === undefined) return due;
        const commands = due.commands.map(parse);
        if (commands.length > 0) group.dueAt = group.world.time.now;
        for (const command of commands) group.writes.due(command);
        return { ...due, commands };
      };
    }
  }

  get appliedIndex(): LogIndex | undefined {
    return this.#machine.appliedIndex;
  }

  async open(): Promise<void> {
    const { sessions, world: { marks } } = this.#group;
    await this.#work(this.#machine.open?.());
    this.#isOpen = true;
    const { appliedIndex } = this.#machine;
    if (appliedIndex === undefined) return;
    if (sessions !== undefined) sessions.isDurable = true;
    if (appliedIndex > this.#member.disk.hardState.commit) {
      marks.hit("restartedMachineAhead");
    }
  }

  /** Blocks all further `apply` calls until {@linkcode heal} (H20). */
  hang(): void {
    if (this.#isSpared || this.#hang !== undefined) return;
    const { promise: over, resolve: end } = Promise.withResolvers<void>();
    this.#hang = { over, end };
  }

  heal(): void {
    this.#hang?.end();
    this.#hang = undefined;
    this.isHanging = false;
  }

  /** Heals the machine, and keeps it from hanging again. */
  preventHangs(): void {
    this.#isSpared = true;
    this.heal();
  }

  apply(
    entries: readonly CommittedCommand<unknown>[],
  ): unknown[] | Promise<unknown[]> {
    this.#expectOpen("apply");
    const historyId = this.#runner?.historyId;
    if (historyId !== undefined) {
      this.#check(() =>
        this.#group.feed.identifies(this.#member.id, historyId)
      );
    }
    for (const { command, index } of entries) {
      this.#expectAccepted(command, index);
      this.#ran.add(index);
      const eventsOf = () => this.eventsOf?.(command) ?? [command];
      this.#group.feed.applies(index, eventsOf);
    }
    const results = this.#later(
      this.#isSplit && entries.length > 1
        ? this.#applySingly(entries)
        : this.#applyAll(entries),
    );
    if (this.#hang === undefined) return results;
    this.isHanging = true;
    this.#group.world.marks.hit("machineHung");
    return Promise.all([results, this.#process.outside(this.#hang.over)])
      .then(([known]) => known);
  }

  query(
    given: TrackedQuery | NamedCall<string, TrackedQuery>,
    at?: { readonly cursor: string },
  ): unknown {
    this.#expectOpen("query");
    if (isOutdated(this.handlers.versions)) {
      this.#check(() =>
        fail(
          "stateMachineSafety",
          `Member ${this.#member.id} answers a query although its release is older than the state`,
        )
      );
    }
    const { appliedIndex: readAt = 0, isReplaying = false } = this.#runner ??
      {};
    const tracked = "input" in given ? given.input : given;
    this.#group.machines.copies.recordRead(tracked, readAt);
    if (at !== undefined) {
      const index = Math.max(readAt, this.appliedIndex ?? 0);
      this.#group.feed.queried(index, at.cursor);
    }
    const { query } = tracked;
    const reporter = this.#reporter;
    const compared = (answer: unknown): unknown => {
      if (tracked.isRemote) {
        const value = { ...tracked, readAt };
        const wantsCbor = "wantsCbor" in given && given.wantsCbor;
        return { value: wantsCbor ? encodeCbor(value) : value };
      }
      const { machines } = this.#group;
      // During a replay, the state of the machine is newer than `readAt`, so
      // the answer cannot be compared. A defined query may read the clock.
      if (!isReplaying && !this.handlers.isDefined) {
        this.#check(() =>
          machines.queried(reporter, { query, readAt }, answer)
        );
      }
      // Clone the answer for the history, because later commands may mutate it.
      return tryClone(answer);
    };
    const { subscriber } = given as { subscriber?: Subscriber };
    const own = subscriber ? { ...query as NamedCall, subscriber } : query;
    const answer = this.#work(this.#machine.query(own, at));
    if (isInstance(answer, Promise)) return this.#later(answer.then(compared));
    const copy = compared(answer);
    if (this.handlers.isDefined) this.#answers.set(copy as object, answer);
    return this.#later(copy);
  }

  snapshot(): SnapshotSource {
    this.#expectOpen("snapshot");
    const source = this.#machine.snapshot();
    return {
      chunks: () => this.#made(source.chunks()),
      release: () => source.release?.(),
    };
  }

  /** Returns a digest of the bytes of a snapshot. */
  snapshotDigest(): Promise<number> {
    return hashSnapshot(this.#machine);
  }

  async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    this.#expectOpen("restore");
    const { time } = this.#group.world;
    let endWork = time.beginWork();
    let isOver = false;
    /** The machine is not busy while it waits for a chunk. */
    async function* given(): AsyncIterable<Uint8Array> {
      const iterator = chunks[Symbol.asyncIterator]();
      for (;;) {
        await endWork();
        const next = await iterator.next().finally(() => {
          // The machine may have returned without waiting for this chunk.
          if (!isOver) endWork = time.beginWork();
        });
        if (next.done === true) return;
        yield next.value;
      }
    }
    try {
      await this.#machine.restore(given());
    } finally {
      isOver = true;
      await endWork();
    }
  }

  /** Observes the runner that the production host created for this machine. */
  watch<C, R, Q, A>(runner: MachineRunner<C, R, Q, A>): void {
    this.#runner = runner;
    const apply = runner.apply.bind(runner);
    runner.apply = (entries) => {
      this.#batch = entries;
      const outcomes = apply(entries);
      if (Array.isArray(outcomes)) return this.#done(entries, outcomes, runner);
      return outcomes.then((known) => this.#done(entries, known, runner));
    };
    const restore = runner.restore.bind(runner);
    runner.restore = async (meta, chunks) => {
      await restore(meta, chunks);
      this.#batch = [];
      this.#reporter = {
        ...this.#reporter,
        circumstance: ` after it restored the snapshot at index ${meta.index}`,
      };
      this.#check(() => this.#restored(meta.index));
      this.#compare(this.#machine.appliedIndex ?? meta.index);
    };
  }

  #watchFork(fork: MachineFork): MachineFork {
    this.#expectOpen("fork");
    const { marks } = this.#group.world;
    const term = this.#member.core?.term;
    if (term === this.#forkedIn) marks.hit("forkedAgain");
    this.#forkedIn = term;
    return {
      execute: (request, entry) => {
        marks.hit("requestExecuted");
        if (entry.index % SLOW_EVERY === 0) {
          this.#process.spendCpuTime(TURN_MS);
        }
        return fork.execute(request, entry);
      },
    };
  }

  #expectAccepted(command: unknown, index: LogIndex): void {
    const refusal = this.#codec?.findRefusal(command);
    if (refusal === undefined) return;
    this.#check(() =>
      fail(
        "stateMachineSafety",
        `Member ${this.#member.id} would stop at entry ${index}: the schema of its release refuses the command (${refusal}). Simulated clients do not wait for \`commandVersion\`, so \`next\` must draw only commands that both releases accept`,
      )
    );
  }

  #expectOpen(method: string): void {
    if (this.#isOpen) return;
    this.#check(() => {
      throw new Error(
        `Member ${this.#member.id} calls ${method} of a machine that is not open`,
      );
    });
  }

  /** Delays the next simulated event until the promise has settled. */
  #work<T>(outcome: T | Promise<T>): T | Promise<T> {
    if (!isInstance(outcome, Promise)) return outcome;
    return outcome.finally(this.#group.world.time.beginWork());
  }

  /** Passes on the snapshot chunks that the machine produces. */
  async *#made(chunks: AsyncIterable<Uint8Array>): AsyncIterable<Uint8Array> {
    const iterator = chunks[Symbol.asyncIterator]();
    let isDone = false;
    try {
      for (;;) {
        const next = await this.#work(iterator.next());
        isDone = next.done === true;
        if (isDone) return;
        yield next.value;
      }
    } finally {
      if (!isDone) await iterator.return?.();
    }
  }

  /**
   * Delays a result. A rejection is not delayed, so that it is never unhandled.
   */
  #later<T>(outcome: T | Promise<T>): T | Promise<T> {
    const { group, world } = this.#group;
    const { options, time } = world;
    const delayMs = world.isCalm
      ? 0
      : this.#random.below(options.host.applyMs + 1);
    if (delayMs === 0) return outcome;
    const event = { type: "applied", host: this.#member.id, about: { group } };
    const waited = time.sleep(delayMs, event);
    return Promise.all([outcome, this.#process.outside(waited)])
      .then(([known]) => known);
  }

  #applyAll(
    entries: readonly CommittedCommand<unknown>[],
  ): unknown[] | Promise<unknown[]> {
    const { stored = 0 } = this.handlers.versions ?? {};
    const [first] = entries;
    if (first) this.#check(() => this.handlers.audit?.applies(first));
    const results = this.#work(this.#machine.apply(entries));
    if (stored > 0 && (this.handlers.versions?.stored ?? 0) > stored) {
      this.#group.world.marks.hit("versionRaised");
    }
    return isInstance(results, Promise)
      ? results.then((known) => this.#answered(entries, known))
      : this.#answered(entries, results);
  }

  /**
   * Compares results before states, because a wrong result is easier to debug.
   */
  #answered(
    entries: readonly CommittedCommand<unknown>[],
    results: unknown[],
  ): unknown[] {
    for (const [at, { index }] of entries.entries()) {
      const entry = this.#entryAt(index);
      // `MachineRunner` reports an error if `results` has the wrong length.
      if (entry === undefined || results?.length !== entries.length) continue;
      this.#check(() =>
        this.#group.machines.answered(this.#reporter, entry, results[at])
      );
    }
    this.#compare(entries[entries.length - 1]?.index ?? 0);
    return results;
  }

  #entryAt(index: LogIndex): Entry | undefined {
    return this.#batch.find((entry) => entry.index === index);
  }

  #applySingly(
    entries: readonly CommittedCommand<unknown>[],
  ): unknown[] | Promise<unknown[]> {
    const results: unknown[] = [];
    for (const [at, entry] of entries.entries()) {
      const result = this.#applyAll([entry]);
      if (Array.isArray(result)) {
        results.push(...result);
        continue;
      }
      if (!isInstance(result, Promise)) return result;
      const rest = entries.slice(at + 1);
      return result.then(async (known) => [
        ...results,
        ...known,
        ...(rest.length > 0 ? await this.#applySingly(rest) : []),
      ]);
    }
    return results;
  }

  /**
   * Members that have applied the same entries must have the same state (H127).
   */
  #compare(index: LogIndex): void {
    const entry = this.#entryAt(index);
    const from = this.#reporter;
    const compare = (digest: StateDigest) =>
      this.#check(() =>
        this.#group.machines.stateAt(from, { index, entry }, digest)
      );
    this.#check(() =>
      this.handlers.checkInvariant(() => {
        const place = this.handlers.describe(index, entry);
        return `member ${from.id}${from.circumstance}, at entry ${place}`;
      })
    );
    const checksum = this.#machine.checksum?.() ?? 0;
    if (checksum !== 0) {
      return compare({ type: "checksum", value: checksum });
    }
    Promise.resolve(this.#work(hashSnapshot(this.#machine))).then(
      (value) => compare({ type: "snapshot", value }),
      (error) =>
        this.#check(() => {
          const place = `after entry ${describeEntry(index, entry)}`;
          const action = `take a snapshot ${place}`;
          throw machineError(this.#member.id, action, error);
        }),
    );
  }

  #done<R>(
    entries: readonly Entry[],
    outcomes: ApplyOutcome<R>[],
    runner: AnyRunner,
  ): ApplyOutcome<R>[] {
    for (const [at, entry] of entries.entries()) {
      const outcome = outcomes[at];
      if (outcome === undefined) continue;
      const effect = this.#classifyEffect(entry, outcome);
      this.#check(() => this.#entryDone(entry, effect));
    }
    this.#check(() => this.#compareSessions(runner));
    return outcomes;
  }

  #entryDone(entry: Entry, effect: EntryEffect): void {
    const { commands, machines, oracle, sessions, writes } = this.#group;
    const member = this.#member;
    const isFirst = machines.entryDone(this.#reporter, entry, effect);
    // A witness does not know the content of the entries.
    if (oracle.committed.isWitness(member.id)) return;
    const restoredThrough = this.#restoredThrough;
    sessions?.applied({ member, restoredThrough }, entry, effect);
    if (!isFirst || effect.type !== "applied") return;
    const { index } = entry;
    writes.applied(index);
    const request = this.handlers.requestAt(entry);
    if (!request || !commands || entry.type !== "command") return;
    const { writes: written } = parseEffect(decodeEntry(entry.data).command);
    commands.keys.advance(request.wallNow, written);
    commands.applied(request, { index, result: effect.result });
  }

  #compareSessions(runner: AnyRunner): void {
    const { oracle, sessions } = this.#group;
    // A witness has no sessions.
    const isWitness = oracle.committed.isWitness(this.#member.id);
    if (runner.isReplaying || isWitness) return;
    const checksum = runner.sessionChecksum();
    sessions?.tableAt(this.#member, runner.appliedIndex, checksum);
  }

  #restored(index: LogIndex): void {
    const { sessions, world: { marks } } = this.#group;
    this.#restoredThrough = index;
    marks.hit("snapshotInstalled");
    const { votersOutgoing = [] } = this.#member.core?.conf ?? {};
    if (votersOutgoing.length > 0) marks.hit("snapshotInJoint");
    sessions?.restored(index);
  }

  /** Runs a check. A violation ends the run. A dead process is not checked. */
  #check(check: () => void): void {
    if (this.#process.isOver) return;
    try {
      check();
    } catch (error) {
      this.#group.world.time.fail(error);
    }
  }

  #classifyEffect(entry: Entry, outcome: ApplyOutcome<unknown>): EntryEffect {
    switch (outcome.type) {
      case "result":
        return {
          type: this.#ran.has(entry.index) ? "applied" : "retried",
          result: outcome.result,
        };
      case "refused":
        return outcome;
      case "deferred":
        this.#group.world.marks.hit("requestDeferred");
        return { type: "none" };
      case "leaderRefused":
        this.#group.world.marks.hit("requestRefused");
        return { type: "none" };
      case "none":
        return { type: entry.type === "command" ? "held" : "none" };
    }
  }
}

/** Returns the answer itself if it cannot be cloned. */
function tryClone(answer: unknown): unknown {
  try {
    return structuredClone(answer);
  } catch {
    return answer;
  }
}

export function machineError(
  id: MemberId,
  action: string,
  cause: unknown,
): Error {
  const message = `The machine of member ${id} cannot ${action}: ${
    messageOf(cause)
  }`;
  return new Error(message, { cause });
}

/** Hashes a snapshot's bytes, regardless of chunk boundaries. */
async function hashSnapshot(machine: AnyMachine): Promise<number> {
  const source = machine.snapshot();
  let digest = 0;
  for await (const chunk of source.chunks()) {
    for (const byte of chunk) digest = mix32(digest, byte);
  }
  source.release?.();
  return finish(digest);
}
