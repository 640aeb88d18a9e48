/**
 * Checks a changed release against all stored data, while a rollback is still
 * possible. A *trial* runs the upgrade on a copy. A *scan* converts and validates
 * every row and timer, in slices. Later writes are checked as they are applied,
 * until the release itself leads.
 *
 * @module
 */
import { isRaftError, messageOf } from "../../contracts/errors.ts";
import type { MachineVersions } from "../../contracts/state_machine.ts";
import { isSameBytes } from "../../util/bytes.ts";
import { assertReadable, migrationFailed, upgrade } from "./migrations.ts";
import type { Release } from "./release.ts";
import { suggestRepair } from "./repair.ts";
import { createRowCheck, type RowCheck } from "./row_check.ts";
import { isPredecessor, isStamped } from "./stamp.ts";
import type { StateView } from "./state_view.ts";
import { META, type Row, type Store, type Write } from "./store.ts";

const SLICE_MS = 4;
/** Also ends a slice, because the clock may stand still while code runs. */
const SLICE_ROWS = 2_000;
/** A trial that outlasts a slice rests for this multiple of its duration. */
const TRIAL_REST = 100;
/** Room for what an entry contains besides writes. */
const ENTRY_OVERHEAD = 128;

type RowId = readonly [table: string, key: string];

interface Scan {
  readonly rows: Iterator<readonly [...RowId, Row], void>;
  readonly total: number;
  count: number;
}

interface BadRow {
  readonly id: RowId;
  readonly problem: string;
  /** The value whose check was stopped. It is not checked again until it changes. */
  readonly stoppedAt: Uint8Array | undefined;
}

/** The check of one store. A restored snapshot needs a new one. */
export class ReleaseCheck {
  /** True if the last effect came from this release. */
  isStamped = false;
  readonly #store: Store;
  readonly #release: Release;
  readonly #view: StateView;
  /** False if the store is empty, too new, or written by this release. */
  #isNeeded = false;
  #skipsRows = false;
  #storedVersion = 0;
  /** False while the log is replayed, when writes are left to the scan. */
  #hasRun = false;
  #scan: Scan | "due" | "done" = "due";
  #written: RowId[] = [];
  /** Only the first one is kept. Once it is repaired, the scan starts over. */
  #badRow: BadRow | undefined;
  /** The row that is being checked, or was checked last. */
  #current: readonly [RowId, Row] | undefined;
  #trialProblem: string | undefined;
  /** The trial is repeated at this time, if the store has changed. */
  #trialAt = -Infinity;
  #isTrialStale = true;

  constructor(store: Store, release: Release, view: StateView) {
    this.#store = store;
    this.#release = release;
    this.#view = view;
    this.#readMeta();
  }

  /** Empty if the release has passed. */
  get status(): Pick<MachineVersions, "checkedPercent" | "problem"> {
    if (this.#storedVersion > this.#release.version) return {};
    try {
      assertReadable(this.#store, this.#release);
    } catch (error) {
      return { problem: messageOf(error) };
    }
    if (!this.#isNeeded) return {};
    const problem = this.#trialProblem ?? this.#badRow?.problem;
    if (problem !== undefined) return { problem };
    const scan = this.#scan;
    if (scan === "due") return { checkedPercent: 0 };
    if (scan !== "done") {
      return { checkedPercent: Math.floor(99 * scan.count / scan.total) };
    }
    return this.#written.length > 0 ? { checkedPercent: 99 } : {};
  }

  /** Notes the writes of an effect that the store has applied. */
  record(writes: readonly Write[]): void {
    if (writes.some(([table]) => table === META)) this.#readMeta();
    if (!this.#isNeeded || writes.length === 0) return;
    this.#isTrialStale = true;
    if (!this.#hasRun) this.#scan = "due";
    if (this.#scan === "due") return;
    for (const write of writes) {
      if (write.length === 4) this.#written.push([write[0], write[1]]);
    }
  }

  /** Called if the real upgrade has failed, although the last trial passed. */
  repeatTrial(): void {
    this.#isTrialStale = true;
    this.#trialAt = -Infinity;
  }

  /** Checks everything, even if the stamp names this release. */
  force(): void {
    this.#isNeeded ||= this.isStamped;
    this.#skipsRows = false;
    this.#scan = "due";
  }

  runSlice(maxEntryBytes: number, budgetMs: number): void {
    this.#hasRun = true;
    if (!this.#isNeeded) return;
    const maxBytes = maxEntryBytes - ENTRY_OVERHEAD;
    this.#runTrial(maxBytes, budgetMs);
    const names = this.#skipsRows ? [] : this.#store.names;
    const checks = new Map(names.map((name) => [
      name,
      createRowCheck(this.#store, this.#release, name, maxBytes),
    ]));
    const passes = (id: RowId, row = this.#store.get(...id)) =>
      this.#checkRow(checks.get(id[0]), id, row);
    const checkSome = () => {
      if (this.#badRow !== undefined && !passes(this.#badRow.id)) return;
      if (this.#scan === "due") this.#scan = startScan(this.#store, checks);
      const isClean = this.#written.length > 0
        ? this.#checkWritten(passes)
        : this.#continueScan(passes);
      if (!isClean) this.#startOver();
    };
    // All writes are checked now, so that the member cannot apply faster than it
    // checks. The last round continues the scan.
    for (let isLast = false; !isLast;) {
      isLast = this.#written.length === 0;
      const stop = this.#view.guard.share(checkSome, this.#startOver);
      if (stop && this.#current) this.#refuse(...this.#current, stop);
      if (this.#badRow !== undefined) return;
    }
  }

  /** Also follows an interruption, which can break the scan's iterator. */
  readonly #startOver = (): void => {
    this.#scan = "due";
    this.#written = [];
  };

  /** Ends after a slice, because the guard blames one row for all its time. */
  #checkWritten(passes: (id: RowId) => boolean): boolean {
    const endsAt = performance.now() + SLICE_MS;
    let count = 0;
    for (const id of this.#written) {
      if (!passes(id)) return false;
      count++;
      if (performance.now() >= endsAt) break;
    }
    this.#written.splice(0, count);
    return true;
  }

  /** Returns false if it finds a bad row. */
  #continueScan(passes: (id: RowId, row?: Row) => boolean): boolean {
    const scan = this.#scan;
    if (typeof scan === "string") return true;
    const endsAt = performance.now() + SLICE_MS;
    for (let left = SLICE_ROWS; left > 0; left--) {
      const { done, value } = scan.rows.next();
      if (done) {
        this.#scan = "done";
        break;
      }
      const [table, key, row] = value;
      // The row may have been repaired since the scan began.
      if (!passes([table, key], row) && !passes([table, key])) return false;
      scan.count++;
      if (performance.now() >= endsAt) break;
    }
    return true;
  }

  #checkRow(check: RowCheck | undefined, id: RowId, row?: Row): boolean {
    if (check !== undefined && row !== undefined) {
      const stoppedAt = this.#badRow?.stoppedAt;
      if (stoppedAt && isSameBytes(stoppedAt, row.value)) return false;
      this.#current = [id, row];
      try {
        this.#view.guard.run("the release check", () => check(id[1], row));
      } catch (error) {
        this.#refuse(id, row, error);
        return false;
      }
    }
    this.#badRow = undefined;
    return true;
  }

  #refuse(id: RowId, row: Row, error: unknown): void {
    const { version } = this.#release;
    const problem = this.#storedVersion < version
      ? migrationFailed(version, messageOf(error)).message
      : messageOf(error);
    const stoppedAt = isRaftError(error, "tooSlow") ? row.value : undefined;
    this.#badRow = { id, problem: problem + suggestRepair(...id), stoppedAt };
  }

  /** A stale result is safe, because a leader's upgrade makes the same checks. */
  #runTrial(maxBytes: number, budgetMs: number): void {
    const startedAt = performance.now();
    if (!this.#isTrialStale || startedAt < this.#trialAt) return;
    this.#isTrialStale = false;
    try {
      upgrade(this.#store, this.#release, this.#view, { budgetMs, maxBytes });
      this.#trialProblem = undefined;
    } catch (error) {
      this.#trialProblem = messageOf(error);
      // The server may only have been overloaded.
      this.#isTrialStale = isRaftError(error) &&
        isRaftError(error.cause, "tooSlow");
    }
    const ms = performance.now() - startedAt;
    const isSlow = ms > SLICE_MS && this.#storedVersion < this.#release.version;
    if (isSlow) this.#trialAt = startedAt + TRIAL_REST * ms;
  }

  #readMeta(): void {
    const [stored] = this.#store.versions;
    this.isStamped = isStamped(this.#store, this.#release);
    this.#isNeeded = stored > 0 && stored <= this.#release.version &&
      !this.isStamped;
    const hasSkippedRows = this.#skipsRows;
    this.#skipsRows = isPredecessor(this.#store, this.#release);
    if (hasSkippedRows && !this.#skipsRows) this.#scan = "due";
    // Another release's upgrade may have renamed tables.
    const isRaised = this.#storedVersion > 0 && stored > this.#storedVersion;
    this.#storedVersion = stored;
    if (this.#isNeeded && !isRaised) return;
    this.#scan = this.#isNeeded ? "due" : "done";
    this.#written = [];
    this.#badRow = this.#trialProblem = undefined;
    this.repeatTrial();
  }
}

/** Scans a capture, so that a growing table cannot keep the scan from ending. */
function startScan(
  store: Store,
  checks: ReadonlyMap<string, RowCheck | undefined>,
): Scan {
  const tables = store.capture().filter(([name]) => checks.get(name));
  function* rows() {
    for (const [name, records] of tables) {
      for (const [key, row] of records.entries()) {
        yield [name, key, row] as const;
      }
    }
  }
  const total = tables.reduce((sum, [, { size }]) => sum + size, 0);
  return { rows: rows(), total, count: 0 };
}
