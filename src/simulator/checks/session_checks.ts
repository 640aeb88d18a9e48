/**
 * Checks exactly-once semantics: a command with a sequence number takes effect
 * once on every member, despite message loss, retries, snapshots and restarts
 * (thesis §6.3).
 *
 * @module
 */
import { BATCH_NONCE, BATCH_WINDOW } from "../../codec/batch.ts";
import { encodeCborBorrowed } from "../../codec/cbor.ts";
import { digestValue } from "../../codec/value_hash.ts";
import { isRaftError } from "../../contracts/errors.ts";
import type { Entry, LogIndex, MemberId } from "../../core/types.ts";
import { decodeEntry } from "../../rsm/command_codec.ts";
import { parseLimits, type SessionLimits } from "../../rsm/limits.ts";
import { MAX_RESULT_BYTES } from "../../rsm/outcomes.ts";
import type { SessionRef } from "../../rsm/session_ref.ts";
import type { AppliedCommand } from "../../rsm/sessions.ts";
import { isSame } from "../../util/is_same.ts";
import type { MarkCounter } from "../base/marks.ts";
import { fail } from "../base/violation.ts";
import type { InternalSimOptions } from "../options/options.ts";
import type { EntryEffect } from "./machine_checks.ts";
import type { MemberView } from "./member_view.ts";
import { MAX_VALUE_BYTES } from "../../codec/value_size.ts";

interface SessionEffect {
  readonly index: LogIndex;
  readonly result: unknown;
}

/** The expected outcome of a session command. */
interface Expected {
  readonly ref: SessionRef;
  readonly admission: ExpectedHandling;
}

export interface ReplicaView {
  readonly member: MemberView;
  /** Index of the snapshot that the member's state was restored from. */
  readonly restoredThrough: LogIndex;
}

/**
 * Creates the checks of a run; `undefined` if the run has no sessions.
 *
 * @param isDefined Whether the clients call `member.commands`, which always uses
 * a session.
 */
export function createSessionChecks(
  { host, sessions }: InternalSimOptions,
  marks: MarkCounter,
  isDefined: boolean,
): SessionChecks | undefined {
  if (sessions.clientRate === 0) {
    return isDefined
      ? new SessionChecks(parseLimits({}), marks, host.sharedBytes)
      : undefined;
  }
  const { maxClients, maxRetiredClients, maxResultsPerClient, maxResults } =
    sessions;
  const limits = parseLimits({
    maxClients,
    maxRetiredClients,
    maxResultsPerClient,
    maxResults,
  });
  return new SessionChecks(limits, marks, host.sharedBytes);
}

export class SessionChecks {
  readonly #marks: MarkCounter;
  /**
   * Set once a machine turns out to persist its own state. Such a member may
   * lose cached results in a restart (H57).
   */
  isDurable = false;
  readonly limits: SessionLimits;
  /** Uses the default limits until an entry of the log sets new ones. */
  readonly #model: SessionModel = new SessionModel(parseLimits({}));
  /** The expected outcome of each session command, by index. */
  readonly #expected: (Expected | undefined)[] = [];
  /** Indexes of entries that contain a `ControlEntry` instead of a command. */
  readonly #controlIndexes = new Set<LogIndex>();
  #appliedIndex: LogIndex = 0;
  /** The effects of session commands, by the name of the command. */
  readonly #effects = new Map<string, SessionEffect>();
  /**
   * Digest of the session table at each index, from the first member that
   * reported it.
   */
  readonly #tables = new Map<LogIndex, number>();
  #firstNumbered: LogIndex = Infinity;
  readonly #purgeIndexes: LogIndex[] = [];

  /** True if a host may evict this group's results to cache those of other groups. */
  readonly #sharesResults: boolean;

  constructor(limits: SessionLimits, marks: MarkCounter, sharedBytes = 0) {
    this.#sharesResults = sharedBytes > 0;
    this.limits = limits;
    this.#marks = marks;
  }

  applied(view: ReplicaView, entry: Entry, effect: EntryEffect): void {
    const { index } = entry;
    const { id } = view.member;
    const expected = this.#expectedAt(entry);
    if (effect.type === "held") this.#marks.hit("sessionReplayed");
    if (this.#controlIndexes.has(index)) return;
    if (expected === undefined) {
      const isPlain = effect.type !== "retried" && effect.type !== "refused";
      if (isPlain) return;
      fail(
        "exactlyOnce",
        `Member ${id} treated a command without a sequence number at index ${index} as ${effect.type}`,
      );
    }
    const { ref, admission } = expected;
    const name = `command ${formatCommand(ref)} at index ${index}`;
    const isPurged = admission.type === "retry" &&
      this.#purgeIndexes.some((at) => admission.first < at && at < index);
    if (effect.type === "applied") {
      this.#recordEffect(id, ref, { index, result: effect.result });
    } else if (effect.type === "retried") {
      this.#checkAnswer(view, ref, effect.result, name);
    } else if (effect.type === "refused") {
      this.#checkRefusal(id, effect.error, admission, name);
    }
    if (isPurged && effect.type === "refused") {
      return this.#marks.hit("purgedResultRefused");
    }
    if (!isPurged && this.#allows(admission, effect)) return;
    fail(
      "sessionAgreement",
      `Member ${id} treated ${name} as ${effect.type}, expected ${
        isPurged ? "a refusal after a purge" : admission.type
      }`,
    );
  }

  /** Checks that all members have the same session table at `index`. */
  tableAt(member: MemberView, index: LogIndex, checksum: number): void {
    const first = this.#tables.get(index);
    if (first === undefined) this.#tables.set(index, checksum);
    else if (first !== checksum) {
      fail(
        "sessionAgreement",
        `Member ${member.id} has session table ${checksum} at index ${index}, but another member had ${first}`,
      );
    }
  }

  restored(index: LogIndex): void {
    if (this.#firstNumbered <= index) this.#marks.hit("sessionRestored");
  }

  /**
   * Called when a client has received a result for the command at `index`.
   * Returns the index at which the command took effect. For a retried command,
   * this is the index of the first copy.
   */
  acknowledged(id: MemberId, index: LogIndex, result: unknown): LogIndex {
    const ref = this.#expected[index]?.ref;
    const effect = ref && this.#effects.get(formatCommand(ref));
    if (effect === undefined || !isSame(effect.result, result)) {
      fail(
        "exactlyOnce",
        `Member ${id} acknowledged the command at index ${index}, which ${
          effect === undefined
            ? "never took effect"
            : `had another result at index ${effect.index}`
        }`,
      );
    }
    return effect.index;
  }

  /**
   * Computes the expected outcome of an entry from the log alone; `undefined`
   * for entries without a sequence number.
   */
  #expectedAt(entry: Entry): Expected | undefined {
    const { index } = entry;
    if (index <= this.#appliedIndex) return this.#expected[index];
    if (index !== this.#appliedIndex + 1) {
      fail(
        "stateMachineSafety",
        `A member applies index ${index}, but no member has applied ${
          this.#appliedIndex + 1
        }`,
      );
    }
    this.#appliedIndex = index;
    if (entry.type !== "command") return undefined;
    const { command, control, executed, session: ref } = decodeEntry(
      entry.data,
    );
    if (control !== undefined) this.#controlIndexes.add(index);
    if (control?.type === "limits") {
      this.#marks.hit("sessionLimitsChanged");
      this.#model.setLimits(control.limits);
    }
    if (control?.type === "forget") {
      this.#marks.hit("idleSessionsForgotten");
      this.#model.forgetIdle(control.through);
    }
    if (control?.type === "result") this.#marks.hit("sessionResultLogged");
    if (control?.type === "purge") this.#purgeIndexes.push(index);
    if (ref === undefined) return undefined;
    const before = this.#model.retiredCount;
    const admission = this.#model.next(
      ref,
      index,
      executed?.digest ?? digestValue(command),
    );
    if (this.#model.retiredCount > before) this.#marks.hit("sessionRetired");
    if (admission.type === "retry") {
      this.#marks.hit("sessionCopyCommitted");
      if (ref.nonce === BATCH_NONCE) this.#marks.hit("batchCopyCommitted");
    }
    if (admission.type === "unanchored") this.#marks.hit("sessionUnanchored");
    if (admission.type === "expired" && admission.isForgotten) {
      this.#marks.hit("sessionForgotten");
    }
    if (admission.type === "apply" && admission.isForgotten) {
      this.#marks.hit("sessionResumed");
    }
    if (admission.type === "apply" && admission.isBack) {
      this.#marks.hit("sessionReturned");
    }
    this.#firstNumbered = Math.min(this.#firstNumbered, index);
    this.#expected[index] = { ref, admission };
    return this.#expected[index];
  }

  #recordEffect(id: MemberId, ref: SessionRef, effect: SessionEffect): void {
    const first = this.#effects.get(formatCommand(ref));
    if (first === undefined) this.#effects.set(formatCommand(ref), effect);
    else if (first.index !== effect.index) {
      fail(
        "exactlyOnce",
        `Member ${id} applies command ${
          formatCommand(ref)
        } at index ${effect.index}, but it already took effect at ${first.index}`,
      );
    }
  }

  #checkAnswer(
    { member, restoredThrough }: ReplicaView,
    ref: SessionRef,
    result: unknown,
    name: string,
  ): void {
    const first = this.#effects.get(formatCommand(ref));
    if (first === undefined || !isSame(first.result, result)) {
      fail(
        "exactlyOnce",
        `Member ${member.id} returned a result for ${name} that differs from the result at index ${first?.index}`,
      );
    }
    if (first.index <= restoredThrough) {
      this.#marks.hit("sessionAnswerFromSnapshot");
    }
  }

  /**
   * Checks the error of a refused command. An expired command has an unknown
   * outcome (H104). A command with a reused sequence number was not applied.
   */
  #checkRefusal(
    id: MemberId,
    error: Error,
    { type }: ExpectedHandling,
    name: string,
  ): void {
    const { code, outcome } = isRaftError(error) ? error : {};
    const [wantedCode, wantedOutcome] = type === "reused"
      ? ["sequenceReused", "notAppended"]
      : ["sessionExpired", "unknown"];
    if (code === wantedCode && outcome === wantedOutcome) return;
    fail(
      "exactlyOnce",
      `Member ${id} refuses ${name} with ${code} and outcome ${outcome}, expected ${wantedCode} and ${wantedOutcome}`,
    );
  }

  #allows(admission: ExpectedHandling, effect: EntryEffect): boolean {
    switch (admission.type) {
      case "apply":
        return effect.type === "applied" ||
          effect.type === "held" && this.isDurable;
      case "retry":
        if (effect.type === "retried") return true;
        if (effect.type !== "refused") return false;
        if (
          !this.isDurable && !this.#sharesResults &&
          !this.#isTooLarge(admission.first)
        ) return false;
        this.#marks.hit("sessionResultNotKept");
        return true;
      case "reused":
      case "expired":
      case "unanchored":
        return effect.type === "refused";
    }
  }

  /**
   * Whether the session table may have dropped the result at `index` to stay
   * within its size limits.
   */
  #isTooLarge(index: LogIndex): boolean {
    let bytes = 0;
    for (const effect of this.#effects.values()) {
      if (effect.index < index) continue;
      const { length } = encodeCborBorrowed(effect.result, MAX_VALUE_BYTES);
      if (effect.index === index && length > MAX_RESULT_BYTES) return true;
      bytes += length;
      if (bytes > this.limits.maxResultBytes) return true;
    }
    return false;
  }
}

/**
 * How every member must handle a committed command. `isBack` marks a retired
 * client that returns, and `isForgotten` a client that was fully evicted.
 */
export type ExpectedHandling =
  | {
    readonly type: "apply";
    readonly isBack: boolean;
    readonly isForgotten: boolean;
  }
  | { readonly type: "retry"; readonly first: LogIndex }
  | { readonly type: "expired"; readonly isForgotten: boolean }
  | { readonly type: "reused" | "unanchored" };

interface ModelClient {
  readonly name: string;
  readonly isAnchored: boolean;
  /** Sequence numbers up to this one are no longer applied. */
  lowWaterMark: number;
  lastIndex: LogIndex;
  /** Sorted by sequence number; empty for a retired client. */
  kept: readonly AppliedCommand[];
}

/** The limits that decide which sessions expire. */
export type ModelLimits = Omit<SessionLimits, "maxResultBytes">;

function formatClient({ afterIndex, client, nonce }: SessionRef): string {
  return afterIndex === null ? client : `${client} (nonce ${nonce})`;
}

/** A unique name of a session command. */
function formatCommand(ref: SessionRef): string {
  return `${formatClient(ref)}/${ref.sequence}`;
}

/** A model of the session table, computed from the log alone (H103). */
export class SessionModel {
  #limits: ModelLimits;
  /** Least recently used first. A client that retires moves to the end. */
  #clients: ModelClient[] = [];
  /** Evicted clients, which the real table no longer knows. */
  readonly #forgotten: ModelClient[] = [];
  retiredCount = 0;

  constructor(limits: ModelLimits) {
    this.#limits = limits;
  }

  setLimits(limits: ModelLimits): void {
    this.#limits = limits;
    for (const client of this.#clients) this.#trim(client);
    this.#retire();
    this.#forget();
  }

  /** Forgets the clients with a random nonce and no command after `through`. */
  forgetIdle(through: LogIndex): void {
    const isIdle = ({ isAnchored, lastIndex, name }: ModelClient) =>
      isAnchored && !name.endsWith("(nonce 0)") && lastIndex <= through;
    this.#forgotten.push(...this.#clients.filter(isIdle));
    this.#clients = this.#clients.filter((client) => !isIdle(client));
  }

  /** Processes the next session command of the log. */
  next(ref: SessionRef, index: LogIndex, digest: number): ExpectedHandling {
    const { afterIndex, sequence } = ref;
    const name = formatClient(ref);
    const known = this.#clients.find((client) => client.name === name);
    const client = known ?? this.#newClient(name, afterIndex !== null);
    if (client.kept.length > 0) this.#use(client);
    const first = client.kept.find((one) => one.sequence === sequence);
    if (first !== undefined) {
      return first.digest === digest
        ? { type: "retry", first: first.index }
        : { type: "reused" };
    }
    if (afterIndex !== null && !this.#isAnchor(afterIndex, index)) {
      return { type: "unanchored" };
    }
    const isForgotten = known === undefined &&
      this.#forgotten.some((one) => one.name === name);
    if (sequence <= client.lowWaterMark) {
      return { type: "expired", isForgotten };
    }
    const isBack = known !== undefined && client.kept.length === 0;
    client.kept = [...client.kept, { sequence, digest, index }]
      .sort((left, right) => left.sequence - right.sequence);
    client.lastIndex = index;
    this.#use(client);
    this.#trim(client, ref.nonce === BATCH_NONCE ? BATCH_WINDOW : Infinity);
    this.#retire();
    this.#forget();
    return { type: "apply", isBack, isForgotten };
  }

  #isAnchor(afterIndex: LogIndex, index: LogIndex): boolean {
    return afterIndex < index &&
      this.#forgotten.every((one) =>
        !one.isAnchored || one.lastIndex <= afterIndex
      );
  }

  #newClient(name: string, isAnchored: boolean): ModelClient {
    const lowWaterMark = this.#forgotten
      .filter((one) => !one.isAnchored && !isAnchored)
      .reduce((highest, one) => Math.max(highest, one.lowWaterMark), -1);
    return { name, isAnchored, lowWaterMark, lastIndex: 0, kept: [] };
  }

  #use(client: ModelClient): void {
    this.#clients = this.#clients.filter((other) => other !== client);
    this.#clients.push(client);
  }

  #trim(client: ModelClient, window = Infinity): void {
    const maxCount = Math.min(window, this.#limits.maxResultsPerClient);
    while (client.kept.length > maxCount) {
      client.lowWaterMark = client.kept[0]?.sequence ?? client.lowWaterMark;
      client.kept = client.kept.slice(1);
    }
  }

  #retire(): void {
    const { maxClients, maxResults } = this.#limits;
    for (;;) {
      const active = this.#clients.filter(({ kept }) => kept.length > 0);
      const results = active.reduce((sum, { kept }) => sum + kept.length, 0);
      if (active.length <= maxClients && results <= maxResults) return;
      const [oldest] = active;
      if (oldest === undefined) return;
      oldest.lowWaterMark = oldest.kept.at(-1)?.sequence ?? oldest.lowWaterMark;
      oldest.kept = [];
      this.#use(oldest);
      this.retiredCount++;
    }
  }

  #forget(): void {
    for (const isAnchored of [false, true]) {
      const retired = this.#clients.filter((one) =>
        one.kept.length === 0 && one.isAnchored === isAnchored
      );
      const surplus = retired.length - this.#limits.maxRetiredClients;
      for (const client of retired.slice(0, Math.max(0, surplus))) {
        this.#clients = this.#clients.filter((other) => other !== client);
        this.#forgotten.push(client);
      }
    }
  }
}
