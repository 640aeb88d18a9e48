/**
 * Brings a member's machine up to date, with committed entries or a snapshot,
 * and tells the calls and readers that were waiting for it.
 *
 * @module
 */
import type { Ready } from "../../core/ready.ts";
import type { Entry, SnapshotMeta } from "../../core/types.ts";
import type { ApplyOutcome } from "../../rsm/machine_runner.ts";
import { isInstance } from "../../util/realm.ts";
import type { MemberContext } from "../context/context.ts";
import type { ReleaseChecks } from "../defined/release_checks.ts";
import type { Feed } from "../feed/feed.ts";
import type { StateChecks } from "../health/state_checks.ts";
import { Rebuilder } from "../snapshots/rebuilder.ts";
import type { Snapshots } from "../snapshots/snapshots.ts";
import type { Durability } from "../writes/durability.ts";
import type { Calls } from "./calls.ts";
import type { Timeouts } from "./timeouts.ts";

/** The parts of a member that follow its applied index. */
export interface ApplyLoopParts<R, Q, A> {
  readonly calls: Calls<R, Q, A>;
  readonly checks: StateChecks;
  readonly durability: Durability;
  readonly feed: Feed;
  readonly release: ReleaseChecks;
  readonly snapshots: Snapshots;
  readonly timeouts: Timeouts;
  /** Called after each slice or snapshot. */
  readonly onApplied: () => void;
}

/** Shares the machine between applies, reads and the release check. */
export class ApplyLoop<R, Q, A> {
  readonly #context: MemberContext<unknown, R, Q, A>;
  readonly #parts: ApplyLoopParts<R, Q, A>;
  readonly #rebuilder: Rebuilder | undefined;
  #readsYieldUntil = 0;

  constructor(
    context: MemberContext<unknown, R, Q, A>,
    parts: ApplyLoopParts<R, Q, A>,
  ) {
    this.#context = context;
    this.#parts = parts;
    const { cache } = context.runner.internals;
    this.#rebuilder = cache && new Rebuilder(context, parts.snapshots, cache);
  }

  get hasWork(): boolean {
    const { calls, release } = this.#parts;
    return this.#context.applier.hasWork || calls.reads.canServe ||
      release.isDue || this.#rebuilder?.isDue === true;
  }

  /** Applies one slice of committed entries, and answers reads. */
  runSlice(now: number): void {
    const rebuilder = this.#rebuilder;
    if (rebuilder?.isDue) this.#context.tasks.start(rebuilder.run());
    if (this.#parts.release.isDue) this.#parts.release.runSlice();
    // The machine answers no queries while an asynchronous apply is running.
    this.#serveReads(now);
    if (this.#context.applier.hasWork) this.#applyNext();
    if (this.#context.engine.budget.hasTime) this.#serveReads(now);
  }

  /** Installs a snapshot in place of the log, then restores the machine. */
  install(ready: Ready, meta: SnapshotMeta): void {
    this.#context.peers.update(meta.conf, meta.index);
    const idle = this.#parts.snapshots.install(meta);
    this.#parts.durability.persist(
      ready,
      () => this.#context.tasks.start(this.#restore(meta, idle)),
    );
  }

  async #restore(meta: SnapshotMeta, idle: Promise<void>): Promise<void> {
    const bytes = await this.#parts.snapshots.restore(meta, idle);
    this.#context.inTurn(() => this.#finishRestore(meta, bytes));
  }

  #finishRestore(meta: SnapshotMeta, bytes: number): void {
    const { announcer, core } = this.#context;
    const { calls, checks, feed, release, snapshots, timeouts } = this.#parts;
    const { conf, index, term } = meta;
    snapshots.installed(meta, bytes);
    core.applied(index);
    calls.proposals.installed({ term, index });
    calls.memberships.installed(meta);
    announcer.restored(conf, index);
    release.restored();
    checks.restored();
    feed.wake();
    this.#parts.onApplied();
    this.#context.quota?.update();
    this.#context.inTurn(() => timeouts.check());
    announcer.snapshotStored(meta, "installed");
  }

  /** Slow queries get at most half of the time while entries wait to be applied. */
  #serveReads(now: number): void {
    const { applier, clock } = this.#context;
    if (!this.#parts.calls.reads.canServe) return;
    if (applier.hasWork && now < this.#readsYieldUntil) return;
    const startedAt = clock.now();
    this.#parts.calls.reads.serve();
    const endedAt = clock.now();
    this.#readsYieldUntil = endedAt + (endedAt - startedAt);
  }

  #applyNext(): void {
    const { announcer, applier, clock, runner, writeRate } = this.#context;
    const entries = applier.nextSlice(this.#parts.calls.pendingWriteCount > 0);
    const before = runner.writeCount;
    const outcomes = applier.apply(entries);
    // Until the member is ready, it replays old writes.
    if (announcer.isReady) {
      writeRate.add(runner.writeCount - before, clock.now());
    }
    if (isInstance(outcomes, Promise)) this.#awaitApply(entries, outcomes);
    else this.#finishApply(entries, outcomes);
  }

  /**
   * Not registered as a task, because shutdown awaits all tasks and the machine
   * may hang. A failure leaves its state unknown, and so stops the member
   * (H125).
   */
  #awaitApply(
    entries: readonly Entry[],
    pending: Promise<readonly ApplyOutcome<R>[]>,
  ): void {
    const context = this.#context;
    pending.then((outcomes) => {
      // Run the release check on these writes now, or readiness probes fail
      // until the next turn.
      const { release } = this.#parts;
      if (release.isChecking && !context.isStopped) release.runSlice();
      context.inTurn(() => {
        context.applier.finished();
        this.#finishApply(entries, outcomes);
      });
    }).catch((error) => context.inTurn(() => context.fail(error)));
  }

  #finishApply(
    entries: readonly Entry[],
    outcomes: readonly ApplyOutcome<R>[],
  ): void {
    const { announcer, core, engine, peers } = this.#context;
    const { calls, checks, feed, release, snapshots, timeouts } = this.#parts;
    const last = entries.at(-1);
    if (last === undefined || this.#context.isStopped) return;
    if (last.index <= core.appliedIndex) {
      // A snapshot replaced the log and the configuration while the machine
      // applied these entries.
      calls.proposals.applied(entries, outcomes);
      return;
    }
    for (const entry of entries) {
      if (entry.type !== "confChange") continue;
      const { voters } = core.conf;
      const conf = core.applyConfChange(entry.change, entry.index);
      peers.update(conf, entry.index);
      engine.connections.prepare(peers.addresses);
      this.#parts.durability.storeConf({ index: entry.index, conf });
      announcer.membership(conf, entry.index);
      calls.memberships.applied(entry, conf);
      calls.transfers.reportNewVoters(voters);
    }
    core.applied(last.index);
    release.runSlice();
    calls.proposals.applied(entries, outcomes);
    snapshots.taker.applied(entries);
    announcer.applied(last);
    timeouts.check();
    checks.scheduleCheck();
    feed.wake();
    this.#parts.onApplied();
  }
}
