/**
 * Decides whether a member has room for another command, within its own limits
 * and those of its host.
 *
 * @module
 */
import type { RaftError } from "../../contracts/errors.ts";
import { formatBytes, formatExcess } from "../../util/format_bytes.ts";
import { countOf } from "../../util/wording.ts";
import type { Wait } from "../calls/pending_call.ts";
import type { MemberContext } from "../context/context.ts";
import { MemberShedder } from "../limits/host_backlog.ts";
import type { Share } from "../limits/shared_limits.ts";
import { notAppended } from "./proposal_errors.ts";

/** Fixed memory cost of a pending call, however small its command is. */
const CALL_BYTES = 512;
/** Maximum overhead of a batch and its session, in bytes. */
export const ENVELOPE_BYTES = 96;

/** Counts the commands that a member has accepted and not yet settled. */
export class ProposalRoom {
  readonly shedder: MemberShedder;
  readonly #context: MemberContext;
  readonly #pending: Share;
  readonly #uncommitted: Share;
  #count = 0;
  #bytes = 0;

  /** @param countAbandoned Counts the settled calls that the group has yet to run. */
  constructor(context: MemberContext, countAbandoned: () => number) {
    this.#context = context;
    const { core, engine, logSize, settings } = context;
    this.shedder = new MemberShedder(
      engine.limits.writeBacklog,
      context,
      () => this.#count + countAbandoned(),
    );
    this.#pending = context.share("proposals", {
      ownLimit: Math.max(
        settings.maxPendingBytes,
        settings.maxPendingCount * CALL_BYTES,
      ),
      measure: () => Math.max(this.#bytes, this.#count * CALL_BYTES),
    });
    // The entries of calls that have timed out stay in the log.
    this.#uncommitted = context.share("uncommitted", {
      ownLimit: settings.core.maxUncommittedBytes,
      measure: () =>
        core.role === "leader" ? logSize.bytesAfter(core.commitIndex) : 0,
    });
  }

  /** Counts a command toward the limits, or returns why it exceeds one. */
  reserve(bytes: number, wait: Wait): RaftError | null {
    const refusal = this.checkLimits(bytes) ?? this.checkLoad(wait);
    if (refusal === null) this.take(bytes);
    return refusal;
  }

  /**
   * Like `reserve`, for a call that travels in a batch. Assumes the largest envelope,
   * so that the limit is the same for this member's calls and a remote client's.
   */
  reserveBatched(bytes: number, wait: Wait): RaftError | null {
    return this.checkSize(bytes + ENVELOPE_BYTES) ?? this.reserve(bytes, wait);
  }

  unreserve(bytes: number): void {
    this.free(bytes);
    this.#pending.update();
  }

  /** Counts a command, even if it exceeds a limit. */
  take(bytes: number): void {
    this.#count++;
    this.#bytes += bytes;
    this.#pending.update();
  }

  /** Stops counting a command. The host learns of it at the end of the turn. */
  free(bytes: number): void {
    this.#count--;
    this.#bytes -= bytes;
  }

  /** Returns false if the leaders of this host have too much to commit already. */
  mayAppend(bytes: number): boolean {
    return this.#context.core.role !== "leader" ||
      this.#uncommitted.admits(bytes);
  }

  /** Returns the error if a command is too large, whatever else is waiting. */
  checkSize(bytes: number): RaftError | null {
    const { maxEntryBytes } = this.#context.settings.core;
    if (bytes <= maxEntryBytes) return null;
    return notAppended(
      "tooLarge",
      `the command has ${formatExcess(bytes, maxEntryBytes)} (maxEntryBytes)`,
    );
  }

  /** Returns the error if a command would exceed a fixed limit. */
  checkLimits(bytes: number): RaftError | null {
    const error = this.checkSize(bytes) ?? this.#checkPending(bytes);
    if (error !== null) return error;
    if (!this.#pending.admits(bytes)) return hostLimitError("maxPendingBytes");
    return this.mayAppend(bytes) ? null : hostLimitError("maxUncommittedBytes");
  }

  /** Returns the error if a command is unlikely to finish by its deadline. */
  checkLoad(wait: Wait): RaftError | null {
    return this.shedder.checkCall(wait, "Cannot propose", "notAppended");
  }

  #checkPending(bytes: number): RaftError | null {
    const { maxPendingBytes, maxPendingCount } = this.#context.settings;
    if (this.#count >= maxPendingCount) {
      return notAppended(
        "overloaded",
        `${
          countOf(this.#count, "proposal is", "proposals are")
        } already waiting, and the limit is ${maxPendingCount} (maxPendingCount)`,
      );
    }
    if (this.#count > 0 && this.#bytes + bytes > maxPendingBytes) {
      return notAppended(
        "overloaded",
        `${
          formatBytes(this.#bytes)
        } of commands are already waiting, and the limit is ${
          formatBytes(maxPendingBytes)
        } (maxPendingBytes)`,
      );
    }
    return null;
  }
}

function hostLimitError(option: string): RaftError {
  return notAppended(
    "overloaded",
    `too many commands are waiting across all groups of this host (${option})`,
  );
}
