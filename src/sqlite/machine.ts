/**
 * The state machine of a replicated database: a compare-and-swap on a file.
 *
 * `apply` runs no SQL, so replicas stay identical regardless of their SQLite
 * versions. It accepts a round only if its base is the current version, which
 * makes all transactions serializable. A counter suffices as the base because
 * calls run only on applied states, never on top of a round that is still in
 * flight.
 *
 * @module
 */
import { join } from "node:path";
import { decodeCbor, encodeCbor } from "../codec/cbor.ts";
import { hashInteger } from "../codec/hash.ts";
import { frameChunks, SnapshotFrameWriter } from "../codec/snapshot_frames.ts";
import type { CallStats } from "../contracts/call_stats.ts";
import {
  type PurgeWait,
  setInternals,
} from "../contracts/machine_internals.ts";
import type { SqlAccess } from "../contracts/sql_access.ts";
import type {
  CommittedCommand,
  DiskMachine,
  MachineHooks,
  Schema,
  SnapshotSource,
  StateMachine,
} from "../contracts/state_machine.ts";
import { copyBytes, viewOf } from "../util/bytes.ts";
import type { Clock } from "../util/clock.ts";
import { noop } from "../util/tasks.ts";
import { type CopyOptions, FileCopy } from "./copy.ts";
import {
  CacheDirectory,
  type CacheFile,
  closedError,
  pause,
  PREFETCH_BLOCKS,
  StateFile,
} from "./files.ts";
import { type Patch, RUN_BLOCKS } from "../codec/sqlite_blocks.ts";
import {
  PART,
  type Part,
  readSnapshot,
  SNAPSHOT_FORMAT,
  type Summary,
} from "../codec/sqlite_format.ts";
import { Lookups } from "./lookups.ts";
import { Scratch } from "./scratch.ts";
import { scrub } from "./scrub.ts";
import type { SqlOutcome } from "./sql_error.ts";
import { StatementMeter } from "./statement_meter.ts";
import type { Statement } from "./statements.ts";

/** Offset of the schema cookie in SQLite's file header. */
const SCHEMA_COOKIE = 40;

export interface MachineOptions extends CopyOptions {
  readonly directory: string;
  readonly clock: Clock;
}

/** The parts of an unfinished round. They can be as large as the database. */
interface Staged {
  readonly file: CacheFile;
  readonly parts: (() => Uint8Array)[];
}

/**
 * Each command is one part of a round. Its result is true if it was accepted.
 */
export class SqliteMachine
  implements
    StateMachine<Part, boolean, Statement, SqlOutcome | null>,
    DiskMachine,
    MachineHooks<Part, never> {
  readonly command: Schema<Part> = PART;
  readonly reader: FileCopy;
  readonly scratch: Scratch;
  summary: Summary = {
    version: 0,
    wasImported: false,
    receipts: new Map(),
    stagedRound: 0,
  };
  /** Called after each applied part, and with no arguments after a restore. */
  onApplied: ((part?: Part, isAccepted?: boolean) => void) | undefined;
  /** Set when the database is open. */
  sqlAccess: SqlAccess | undefined;
  /** Set when the database is open. */
  callStats: CallStats | undefined;
  readonly createMeter: () => StatementMeter;
  /** See `ErasureHooks.preparePurge`. Replaced when the database is open. */
  purge: (options: PurgeWait) => Promise<void> = () =>
    Promise.reject(closedError());
  readonly #directory: CacheDirectory;
  readonly #copies: readonly FileCopy[];
  #isWriting = false;
  #state: StateFile | undefined;
  #staged: Staged | undefined;
  #lookups: Lookups | undefined;
  /**
   * Snapshots omit the results of the receipts up to this version. They stay in
   * memory, because this member's writer may not have taken them yet.
   */
  #purgedVersion = 0;

  constructor({ clock, directory, ...options }: MachineOptions) {
    const cache = new CacheDirectory(join(directory, "sqlite-cache"), clock);
    this.#directory = cache;
    const { timeoutMs } = options;
    this.createMeter = () => new StatementMeter(this.callStats, timeoutMs);
    this.reader = new FileCopy(this, cache, { ...options, mode: "read" });
    this.scratch = new Scratch(this, cache, { ...options, mode: "write" });
    this.#copies = [this.reader, this.scratch];
    setInternals(this, {
      copiesBytes: true,
      cache: {
        scrub: (signal, onDamage) => {
          this.#directory.onDamage = onDamage;
          for (const file of [this, ...this.#copies]) {
            scrub(this, (...range) => file.check(...range), { clock, signal });
          }
        },
        isDamaged: () => this.#state?.damage !== undefined,
        createTwin: () => new SqliteMachine({ clock, directory: cache.path }),
      },
      sql: { access: () => this.sqlAccess },
      erasure: {
        preparePurge: (options) => this.purge(options),
        applyPurge: () => {
          this.#purgedVersion = this.summary.version;
        },
        hasUnreadHistory: () => false,
        dropHistory: noop,
      },
    });
  }

  /** True while the file is between two versions, or waits for its rebuild. */
  get isApplying(): boolean {
    return this.#isWriting || this.#state?.damage !== undefined;
  }

  get state(): StateFile {
    if (this.#state === undefined) throw closedError();
    return this.#state;
  }

  open(): void | Promise<void> {
    const create = () => {
      this.#state = new StateFile(this.#directory);
    };
    return this.#directory.open()?.then(create) ?? create();
  }

  close(): void | Promise<void> {
    this.#state = undefined;
    this.#forgetSchema();
    for (const copy of this.#copies) copy.discard();
    return this.#directory.close();
  }

  async apply(entries: readonly CommittedCommand<Part>[]): Promise<boolean[]> {
    const results = [];
    for (const { command: part } of entries) {
      const isAccepted = this.#fits(part);
      if (isAccepted) {
        if (part.position === 0) this.#unstage();
        if (part.commit !== undefined) await this.#commit(part, part.commit);
        else {
          this.summary.stagedRound = part.round;
          this.#stage(encodeCbor(part.patches));
        }
      }
      results.push(isAccepted);
      this.onApplied?.(part, isAccepted);
    }
    return results;
  }

  /** Page diffs are meaningless to readers of the change feed. */
  eventsOf(): readonly never[] {
    return [];
  }

  /** Returns `null` if the statement may be slow, and so needs the reader. */
  query(statement: Statement): SqlOutcome | null {
    try {
      const { state } = this;
      if (this.#lookups === undefined) state.guard(state.file.confirm);
      this.#lookups ??= new Lookups(state.file.path, this.createMeter());
      return this.#lookups.run(statement);
    } catch (error) {
      return { error };
    }
  }

  /** Throws if the state file is gone, or one of these blocks is damaged. */
  async check(first: number, count: number): Promise<void> {
    await this.state.prefetch(first);
    const { state, state: { blockCount } } = this;
    state.guard(state.file.confirm);
    if (first < blockCount) {
      state.read(first, Math.min(count, blockCount - first));
    }
  }

  checksum(): number | undefined {
    if (this.state.damage !== undefined) return undefined;
    return hashInteger(this.summary.version, this.state.checksum);
  }

  snapshot(): SnapshotSource {
    const { clock } = this.#directory;
    const { state } = this;
    const capture = state.capture();
    const summary = structuredClone(this.summary);
    for (const receipt of summary.receipts.values()) {
      if (receipt.version <= this.#purgedVersion) {
        receipt.results = new Uint8Array();
      }
    }
    const stagedFile = this.#staged?.file;
    const parts = [...this.#staged?.parts ?? []];
    stagedFile?.retain();
    async function* frames(): AsyncGenerator<Uint8Array> {
      const writer = new SnapshotFrameWriter();
      yield writer.frame([SNAPSHOT_FORMAT]);
      for (let at = 0; at < capture.blockCount; at += RUN_BLOCKS) {
        if (at % PREFETCH_BLOCKS === 0) await state.prefetch(at);
        yield writer.frame(["blocks", capture.next(RUN_BLOCKS)]);
      }
      for (const read of parts) yield writer.frame(["staged", read()]);
      yield writer.frame(["summary", summary]);
    }
    return {
      async *chunks(): AsyncGenerator<Uint8Array> {
        for await (const frame of frames()) {
          yield* frameChunks([frame]);
          await pause(clock);
        }
      },
      release: () => {
        capture.release();
        stagedFile?.release();
      },
    };
  }

  /** Builds a new file, because snapshots and the writer still read the old one. */
  async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    const state = new StateFile(this.#directory);
    let { summary } = this;
    this.#unstage();
    for await (const [kind, content] of readSnapshot(chunks)) {
      if (kind === "summary") summary = content;
      else if (kind === "staged") this.#stage(content);
      else state.write(state.blockCount, content);
      await pause(this.#directory.clock);
    }
    this.#forgetSchema();
    this.state.file.release();
    this.#state = state;
    this.summary = summary;
    for (const copy of this.#copies) copy.invalidateFrom(0);
    this.onApplied?.();
  }

  #fits({ base, position, round }: Part): boolean {
    const { stagedRound, version } = this.summary;
    if (base !== version) return false;
    return position === 0 ||
      round === stagedRound && position === this.#staged?.parts.length;
  }

  async #commit(
    { patches }: Part,
    { blockCount, isImport, receipts }: NonNullable<Part["commit"]>,
  ): Promise<void> {
    const { state, summary } = this;
    this.#isWriting = true;
    try {
      for (const read of this.#staged?.parts ?? []) {
        this.#patch(decodeCbor(state.guard(read)) as Patch[]);
        await pause(this.#directory.clock);
      }
      this.#patch(patches);
      while (state.blockCount > blockCount) {
        state.truncate(Math.max(blockCount, state.blockCount - RUN_BLOCKS));
        for (const copy of this.#copies) copy.invalidateFrom(state.blockCount);
        await pause(this.#directory.clock);
      }
    } catch (error) {
      // The rebuilt file will contain this round.
      if (error !== state.damage) throw error;
    }
    this.#unstage();
    const version = ++summary.version;
    summary.wasImported ||= isImport;
    for (const [member, batch, bytes] of receipts) {
      const results = copyBytes(bytes);
      summary.receipts.set(member, { version, batch, results });
    }
    this.#isWriting = false;
  }

  #patch(patches: readonly Patch[]): void {
    for (const [block, ranges] of patches) {
      const content = this.state.read(block);
      const schema = () =>
        block === 0 && viewOf(content).getInt32(SCHEMA_COOKIE);
      const oldSchema = schema();
      for (const [offset, bytes] of ranges) content.set(bytes, offset);
      if (schema() !== oldSchema) this.#forgetSchema();
      this.state.write(block, content);
      for (const copy of this.#copies) copy.invalidate(block);
    }
  }

  #stage(patches: Uint8Array): void {
    this.#staged ??= { file: this.#directory.create("staged"), parts: [] };
    this.#staged.parts.push(this.#staged.file.append(patches));
  }

  #unstage(): void {
    this.#staged?.file.release();
    this.#staged = undefined;
    this.summary.stagedRound = 0;
  }

  /** Prepared statements would have stale columns. */
  #forgetSchema(): void {
    this.#lookups?.close();
    this.#lookups = undefined;
    this.reader.hasOldSchema = true;
  }
}
