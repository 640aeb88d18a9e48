/**
 * Chooses the requests that a leader proposes by itself: the steps of a migration,
 * due timers and tasks, and the expiry of idempotency keys.
 *
 * @module
 */
import type { NamedCall } from "../../../contracts/named_calls.ts";
import type { DueCommands } from "../../../contracts/state_machine.ts";
import type { Term } from "../../../core/types.ts";
import { EXPIRE, MIGRATE } from "../calls.ts";
import { planExpiry } from "../idempotency.ts";
import type { ForkSource } from "./fork_state.ts";
import type { TaskRunner } from "./task_runner.ts";
import { TimerPlanner } from "./timer_planner.ts";

/** Backoff after a failed migration, which needs a repair or a new release. */
const MIGRATION_RETRY_MS = 60_000;

/** Implements `dueCommands`. */
export class DuePlanner {
  readonly #timers = new TimerPlanner();
  readonly #tasks: TaskRunner;
  readonly #requestCheck: () => void;
  /** The number of leadership transfers and stops in progress. */
  #departures = 0;
  /** No migration is proposed before this time on the wall clock. */
  #migrateAt = 0;
  /** True while the migration is paused because the store is full. */
  #isMigrationPaused = false;

  constructor(tasks: TaskRunner, requestCheck: () => void) {
    this.#tasks = tasks;
    this.#requestCheck = requestCheck;
  }

  /** See `DefinedHooks.isWorking`. */
  get isWorking(): boolean {
    return this.#timers.isWorking || this.#tasks.isWorking;
  }

  /** See `DefinedHooks.handBack`. */
  handBack(until: Promise<void>): void {
    const count = (change: number) => {
      this.#departures += change;
      this.#requestCheck();
    };
    count(1);
    until.then(() => count(-1), () => count(-1));
  }

  /** Backs off after a migration has failed. */
  postponeMigration(): void {
    this.#migrateAt = Date.now() + MIGRATION_RETRY_MS;
  }

  /** Ends the backoff. */
  retryMigration(): void {
    this.#migrateAt = 0;
  }

  /** Holds the migration back until the store has room again. */
  pauseMigration(): void {
    this.#isMigrationPaused = true;
  }

  /**
   * @param isCurrent True if the state records this release as its current one.
   * @param now The time on the host's clock, like `nextAt` of the result.
   */
  plan(
    { quota, release, store }: Pick<ForkSource, "quota" | "release" | "store">,
    isCurrent: boolean,
    now: number,
    term: Term,
  ): DueCommands<NamedCall> | undefined {
    const own = release.version;
    const { stored, oldest } = store.versions;
    const wallNow = Date.now();
    this.#timers.enterTerm(term, wallNow);
    // Nothing is due in an empty store. A new group's store is empty until its
    // first write, which may only pin a field. The migration then stores all fields.
    if (store.bytes === 0 || stored > own) return undefined;
    // The clock may have gone back.
    this.#migrateAt = Math.min(this.#migrateAt, wallNow + MIGRATION_RETRY_MS);
    const commands: NamedCall[] = [];
    let wakeAt = Infinity;
    if (oldest < own || !isCurrent) {
      this.#isMigrationPaused &&= store.bytes >= quota(1);
      // Poll, because this group is not woken when another group of the host
      // frees space.
      if (this.#isMigrationPaused) wakeAt = wallNow + MIGRATION_RETRY_MS;
      else if (this.#migrateAt <= wallNow) commands.push({ name: MIGRATE });
      else wakeAt = this.#migrateAt;
    }
    const isRewriting = commands.length > 0 && stored === own &&
      isCurrent;
    // Timers wait for the upgrade, and for a release that has all migrations.
    const canRun = stored === own && oldest >= own - release.steps.size;
    if (canRun) {
      const isLeaving = this.#departures > 0;
      const timers = this.#timers.plan(store, wallNow, isLeaving);
      commands.push(...timers.requests);
      wakeAt = Math.min(wakeAt, timers.wakeAt);
      if (release.tasks.size > 0) {
        const tasks = this.#tasks.plan(store, now, term, isLeaving);
        commands.push(...tasks.requests);
        wakeAt = Math.min(wakeAt, wallNow + tasks.waitMs);
      }
      const expireAt = planExpiry(store, release, wallNow);
      if (expireAt <= wallNow) commands.push({ name: EXPIRE });
      else wakeAt = Math.min(wakeAt, expireAt);
    }
    const due = isRewriting ? { commands, isRewriting } : { commands };
    if (wakeAt === Infinity) return due;
    // A running task would not survive the hibernation of a Durable Object.
    const isPersistent = !this.#tasks.isBusy;
    return { ...due, nextAt: now + (wakeAt - wallNow), isPersistent };
  }
}
