/**
 * Keeps the fork on which a leader executes requests, for a machine with the
 * method `fork`.
 *
 * An effect is correct only after exactly the entries that its fork has seen. By
 * Log Matching, every log that contains the effect also contains the leader's
 * entries before it. So it is enough that the fork mirrors the leader's log:
 *
 * 1. The leader forks only when it has applied its whole log.
 * 2. A fork is used in one term only.
 * 3. If the core refuses executed requests, the fork is dropped.
 *
 * @module
 */
import { RaftError } from "../../contracts/errors.ts";
import type { RawNode } from "../../core/raw_node.ts";
import type { MachineRunner } from "../../rsm/machine_runner.ts";
import type { Speculation } from "../../rsm/speculation.ts";
import { outdatedError } from "../../rsm/versions.ts";
import type { Upgrades } from "./upgrades.ts";

type Runner = Pick<
  MachineRunner<unknown, unknown, unknown, unknown>,
  "appliedIndex" | "canFork" | "checks" | "fork" | "pending" | "versions"
>;

/** Turns the requests that reach a leader into the entries that it appends. */
export class Executor {
  readonly #core: RawNode;
  readonly #runner: Runner;
  readonly #upgrades: Pick<Upgrades, "isHolding">;
  readonly #maxEntryBytes: number;
  #speculation: Speculation<unknown> | undefined;

  constructor(
    core: RawNode,
    runner: Runner,
    upgrades: Pick<Upgrades, "isHolding">,
    maxEntryBytes: number,
  ) {
    this.#upgrades = upgrades;
    this.#core = core;
    this.#runner = runner;
    this.#maxEntryBytes = maxEntryBytes;
  }

  /** True if requests must be executed before the core gets them. */
  get isActive(): boolean {
    return this.#runner.canFork && this.#core.role === "leader";
  }

  /**
   * True if requests must wait until the machine has applied more entries, or
   * until it is clear which release leads.
   */
  get isWaiting(): boolean {
    if (!this.isActive) return false;
    const { appliedIndex, pending } = this.#runner;
    if (pending !== undefined || this.#upgrades.isHolding) return true;
    return !this.#hasFork && appliedIndex < this.#core.lastIndex;
  }

  /**
   * Calls `append` with the entries for `requests`, and returns its result. Only
   * allowed while {@linkcode isWaiting} is false.
   *
   * @param append Passes the entries to the core, which may refuse them.
   */
  submit<T>(
    requests: readonly Uint8Array[],
    append: (entries: readonly Uint8Array[]) => T,
  ): T {
    if (!this.isActive) return append(requests);
    const { lastIndex, term } = this.#core;
    this.dropOutdated();
    const speculation = this.#speculation ??= this.#runner.fork(term);
    const result = append(speculation.execute(requests, {
      first: { index: lastIndex + 1, term },
      maxEntryBytes: this.#maxEntryBytes,
      refusal: this.#runner.checks?.isSuspect ? suspectLeader() : outdatedError(
        "execute the command on the leader",
        this.#runner.versions,
      ),
    }));
    const isRefused = this.#core.lastIndex === lastIndex;
    if (isRefused || !speculation.isInSync) this.drop();
    return result;
  }

  /** Drops the fork of an earlier leadership. */
  dropOutdated(): void {
    if (!this.#hasFork) this.drop();
  }

  /** Drops the fork, if there is one. */
  drop(): void {
    this.#speculation = undefined;
  }

  get #hasFork(): boolean {
    const { role, term } = this.#core;
    return role === "leader" && this.#speculation?.term === term;
  }
}

/** Effects of a wrong state would spread to the members whose state is right. */
function suspectLeader(): RaftError {
  return new RaftError(
    "rechecking",
    "Cannot execute the command: the leader's state is not confirmed",
  );
}
