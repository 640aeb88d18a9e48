/**
 * The flight recorder. It keeps the latest inputs of each member's core, so
 * that a fault in production can be reproduced (see `sim/recording.ts`).
 *
 * A host has a recorder only with the option `tuning.flightRecorder`. Otherwise
 * its members use the plain core, and no code of this module runs.
 *
 * The core is synchronous, and its behaviour depends only on its state and its
 * inputs. A replay therefore needs the state at some time and all later inputs.
 * The inputs are the calls in {@linkcode INPUTS} and the random numbers that
 * these calls drew.
 *
 * All members of a host write their inputs into one segment. When it is full,
 * a new segment begins. The recorder keeps the last two segments. In each
 * segment, a member writes its whole state before its first input. So a replay
 * can start from the first state of a recording. The replay is correct if it
 * reaches the later states of the recording.
 *
 * The core reads only the size of a command, never its content. The recorder
 * therefore writes only the size of each byte array, and a recording contains
 * no commands of clients.
 *
 * A recording is a file with this content:
 *
 * ```text
 * RECORDING_MAGIC
 * CBOR: [member, state, input …, state, input …, state]
 * u32 checksum of everything before, big endian
 *
 * state  ["state", [[name, value] of each field of the core, …]]
 * input  [name of the method, parameters, random numbers, digest of the Ready]
 * ```
 *
 * @module
 */
import { viewOf } from "../../util/bytes.ts";
import { CborWriter } from "../../codec/cbor_writer.ts";
import { crc32 } from "../../codec/checksum.ts";
import type { CoreConfig } from "../../core/config.ts";
import { RawNode } from "../../core/raw_node.ts";
import type { RawNodeOptions } from "../../core/raft.ts";
import type { Ready } from "../../core/ready.ts";
import type { GroupId, MemberId } from "../../core/types.ts";
import type { StopReason } from "../../contracts/status.ts";
import { RaftError } from "../../contracts/errors.ts";

/** The first bytes of a recording. The digit is the version of the format. */
export const RECORDING_MAGIC = "BALSAREC2";

/** The methods of `RawNode` that change its state. */
export const INPUTS = [
  "applied",
  "applyConfChange",
  "campaign",
  "compact",
  "confirmRemovals",
  "drawElectionTimeout",
  "dropLease",
  "entriesLoaded",
  "forgetLeader",
  "loadFailed",
  "persisted",
  "propose",
  "proposeConfChange",
  "readIndex",
  "ready",
  "reportSnapshot",
  "reportUnreachable",
  "reportUnsent",
  "step",
  "suspectLeader",
  "takeForwardResponses",
  "tick",
  "transferLeadership",
  "wake",
] as const;

type Input = typeof INPUTS[number];
type In<Name extends Input> = Parameters<RawNode[Name]>;
type Out<Name extends Input> = ReturnType<RawNode[Name]>;

/** Size at which a segment is full. Its buffer then has 4 MiB. */
const SEGMENT_BYTES = 3 << 20;
/**
 * Maximum size of all states in a segment. Without this limit, the states of
 * thousands of busy groups would leave no room for inputs. If a segment has no
 * room for the state of a member, this member is not recorded until the next
 * segment.
 */
const STATES_BYTES = SEGMENT_BYTES / 4;
/** Length of the head of a record: the number of the member, and the length. */
const HEAD_BYTES = 8;

/** The CBOR head of `{size: …}`. */
const SIZE_HEAD = Uint8Array.of(0xa1, 0x64, 0x73, 0x69, 0x7a, 0x65);

/** Writes `{size}` instead of each byte array. */
export class SizeWriter extends CborWriter {
  override bytes(value: Uint8Array): void {
    this.raw(SIZE_HEAD);
    this.uint(value.length);
  }
}

/** Records of all members of a host. */
class Segment extends SizeWriter {
  stateBytes = 0;

  /**
   * Adds a record of a member. Leaves out a record that CBOR cannot express, so
   * that the recorder never stops a member.
   */
  add(member: number, record: readonly unknown[]): void {
    const start = this.length;
    this.reserve(HEAD_BYTES);
    try {
      this.value(record);
    } catch {
      return this.truncate(start);
    }
    this.patch(start, 4, member);
    this.patch(start + 4, 4, this.length - start);
  }

  /** Copies the records of a member. */
  copy(member: number, target: CborWriter): void {
    const bytes = this.writtenSince(0);
    const view = viewOf(bytes);
    for (let at = 0; at < bytes.length;) {
      const end = at + view.getUint32(at + 4);
      if (view.getUint32(at) === member) {
        target.raw(bytes.subarray(at + HEAD_BYTES, end));
      }
      at = end;
    }
  }
}

/** The memory that the {@linkcode RecordedCore}s of one host share. */
export class FlightRecorder {
  #previous: Segment | undefined;
  #newest = new Segment();
  #newestNumber = 1;
  #memberCount = 0;

  /** Number of the segment that receives new states. The first one is 1. */
  get newestNumber(): number {
    return this.#newestNumber;
  }

  /** Returns a new number to mark the records of a member. */
  newMember(): number {
    return ++this.#memberCount;
  }

  /** Adds a state to the newest segment. Returns false if there is no room. */
  addState(member: number, core: RawNode): boolean {
    const segment = this.#newest;
    if (segment.stateBytes > STATES_BYTES) return false;
    const before = segment.length;
    segment.add(member, ["state", stateOf(core)]);
    segment.stateBytes += segment.length - before;
    return true;
  }

  /** Adds an input to the segment with this number, if it still exists. */
  addInput(member: number, number: number, input: readonly unknown[]): void {
    if (number === this.#newestNumber - 1) this.#previous?.add(member, input);
    if (number !== this.#newestNumber) return;
    const segment = this.#newest;
    segment.add(member, input);
    // If the states are large, the segment may grow, so that it also has room
    // for inputs.
    const fullBytes = Math.max(SEGMENT_BYTES, 2 * segment.stateBytes);
    if (segment.length < fullBytes) return;
    this.#previous = segment;
    this.#newest = new Segment();
    this.#newestNumber++;
  }

  /** Copies all records of a member, oldest first. */
  copy(member: number, target: CborWriter): void {
    this.#previous?.copy(member, target);
    this.#newest.copy(member, target);
  }
}

/** Describes the member in a recording. */
export interface RecordedMember {
  /** Number of the group. */
  readonly group: GroupId;
  /** Id of the member. */
  readonly id: MemberId;
  /** The settings of the core that differ from the defaults. */
  readonly config: Partial<CoreConfig>;
  /** Why the member stopped; `null` if it was running. */
  readonly stopped: Pick<StopReason, "code" | "message"> | null;
}

/** Returns the error for a host that was started without a flight recorder. */
export function recorderIsOff(): RaftError {
  return new RaftError(
    "unsupported",
    "Cannot return a recording: the flight recorder is off. Start the host with `tuning: { flightRecorder: true }`",
  );
}

/** A field of a core. */
export type Field = readonly [name: string, value: unknown];

/** Returns all fields of a core. */
export function stateOf(core: RawNode): readonly Field[] {
  const fields: Field[] = [];
  core.saveOrRestore((name, value) => {
    fields.push([name, value]);
    return value;
  });
  return fields;
}

/**
 * Returns a digest of a Ready, to find the first input after which a replay
 * differs. The digest depends on the numbers in the Ready and in its messages,
 * but only on the length of each list. Returns 0 if the result is not a Ready,
 * for example because the core threw an error.
 *
 * @param name The method that returned the result.
 */
export function digestOfReady(name: string, result: unknown): number {
  if (name !== "ready" || typeof result !== "object") return 0;
  const ready = result as Ready;
  const { messages, messagesAfterPersist } = ready;
  let digest = 0;
  for (const part of [ready, ...messages, ...messagesAfterPersist]) {
    const values: readonly unknown[] = Object.values(part);
    for (const value of values) {
      const number = Array.isArray(value) || typeof value === "string"
        ? value.length
        : typeof value === "object"
        ? 0
        : Number(value);
      digest = Math.imul(digest ^ number, 0x9e3779b1);
      digest ^= digest >>> 15;
    }
  }
  return digest;
}

/** A core that records its inputs. */
export class RecordedCore extends RawNode {
  readonly #recorder: FlightRecorder;
  /** Marks the records of this member. */
  #member: number;
  readonly #config: Partial<CoreConfig>;
  /** The random numbers that the current input has drawn. */
  readonly #drawn: number[];
  /** Number of the segment that has this member's last state; 0 for none. */
  #segment = 0;

  constructor(options: RawNodeOptions, recorder: FlightRecorder) {
    const drawn: number[] = [];
    // Do not use `options` in the function below. Otherwise, the function would
    // keep the initial log in memory.
    const { random: draw } = options;
    const random = () => {
      const value = draw();
      drawn.push(value);
      return value;
    };
    super({ ...options, random });
    this.#recorder = recorder;
    this.#member = recorder.newMember();
    this.#drawn = drawn;
    this.#config = options.config ?? {};
    // The first state contains the effect of what the constructor has drawn.
    drawn.length = 0;
    this.#begin();
  }

  /** Returns the recording as a file. */
  recording(group: GroupId, stopReason: StopReason | null): Uint8Array {
    const stopped = stopReason &&
      { code: stopReason.code, message: stopReason.message };
    const file = new SizeWriter();
    file.raw(new TextEncoder().encode(RECORDING_MAGIC));
    // An array of unknown length.
    file.byte(0x9f);
    file.value({ group, id: this.id, config: this.#config, stopped });
    this.#recorder.copy(this.#member, file);
    file.value(["state", stateOf(this)]);
    file.byte(0xff);
    const { length } = file;
    const checksum = crc32(file.writtenSince(0));
    file.reserve(4);
    file.patch(length, 4, checksum);
    return file.finish();
  }

  override applied(...given: In<"applied">): Out<"applied"> {
    return this.#record("applied", given, super.applied);
  }

  override applyConfChange(
    ...given: In<"applyConfChange">
  ): Out<"applyConfChange"> {
    return this.#record("applyConfChange", given, super.applyConfChange);
  }

  override campaign(): Out<"campaign"> {
    return this.#record("campaign", [], super.campaign);
  }

  override compact(...given: In<"compact">): Out<"compact"> {
    return this.#record("compact", given, super.compact);
  }

  override confirmRemovals(): Out<"confirmRemovals"> {
    return this.#record("confirmRemovals", [], super.confirmRemovals);
  }

  override drawElectionTimeout(): Out<"drawElectionTimeout"> {
    return this.#record("drawElectionTimeout", [], super.drawElectionTimeout);
  }

  override dropLease(): Out<"dropLease"> {
    return this.#record("dropLease", [], super.dropLease);
  }

  override entriesLoaded(...given: In<"entriesLoaded">): Out<"entriesLoaded"> {
    return this.#record("entriesLoaded", given, super.entriesLoaded);
  }

  override forgetLeader(): Out<"forgetLeader"> {
    return this.#record("forgetLeader", [], super.forgetLeader);
  }

  override loadFailed(...given: In<"loadFailed">): Out<"loadFailed"> {
    return this.#record("loadFailed", given, super.loadFailed);
  }

  override persisted(...given: In<"persisted">): Out<"persisted"> {
    return this.#record("persisted", given, super.persisted);
  }

  override propose(...given: In<"propose">): Out<"propose"> {
    return this.#record("propose", given, super.propose);
  }

  override proposeConfChange(
    ...given: In<"proposeConfChange">
  ): Out<"proposeConfChange"> {
    return this.#record("proposeConfChange", given, super.proposeConfChange);
  }

  override readIndex(...given: In<"readIndex">): Out<"readIndex"> {
    return this.#record("readIndex", given, super.readIndex);
  }

  override ready(): Out<"ready"> {
    return this.#record("ready", [], super.ready);
  }

  override reportSnapshot(
    ...given: In<"reportSnapshot">
  ): Out<"reportSnapshot"> {
    return this.#record("reportSnapshot", given, super.reportSnapshot);
  }

  override reportUnreachable(
    ...given: In<"reportUnreachable">
  ): Out<"reportUnreachable"> {
    return this.#record("reportUnreachable", given, super.reportUnreachable);
  }

  override reportUnsent(...given: In<"reportUnsent">): Out<"reportUnsent"> {
    return this.#record("reportUnsent", given, super.reportUnsent);
  }

  override step(...given: In<"step">): Out<"step"> {
    return this.#record("step", given, super.step);
  }

  override suspectLeader(...given: In<"suspectLeader">): Out<"suspectLeader"> {
    return this.#record("suspectLeader", given, super.suspectLeader);
  }

  override takeForwardResponses(): Out<"takeForwardResponses"> {
    return this.#record("takeForwardResponses", [], super.takeForwardResponses);
  }

  override tick(...given: In<"tick">): Out<"tick"> {
    return this.#record("tick", given, super.tick);
  }

  override transferLeadership(
    ...given: In<"transferLeadership">
  ): Out<"transferLeadership"> {
    return this.#record("transferLeadership", given, super.transferLeadership);
  }

  override wake(): Out<"wake"> {
    return this.#record("wake", [], super.wake);
  }

  /** Calls a method of the core, and records the call even if it throws. */
  #record<P extends readonly unknown[], T>(
    name: Input,
    parameters: P,
    method: (...parameters: P) => T,
  ): T {
    let result: T | undefined;
    try {
      return result = method.call(this, ...parameters);
    } finally {
      this.#add(name, parameters, result);
    }
  }

  #add(name: Input, parameters: readonly unknown[], result: unknown): void {
    // Do not record a call of `takeForwardResponses` that returned no
    // responses. Such calls are frequent and change nothing.
    if (Array.isArray(result) && result.length === 0) return;
    if (this.#segment > 0) {
      const input = [
        name,
        parameters,
        this.#drawn,
        digestOfReady(name, result),
      ];
      this.#recorder.addInput(this.#member, this.#segment, input);
    }
    this.#drawn.length = 0;
    if (this.#segment !== this.#recorder.newestNumber) this.#begin();
  }

  /**
   * Writes the state into the newest segment. If there is no room, discards the
   * recording, because it would have a gap.
   */
  #begin(): void {
    const recorder = this.#recorder;
    const hasRoom = recorder.addState(this.#member, this);
    if (!hasRoom && this.#segment > 0) this.#member = recorder.newMember();
    this.#segment = hasRoom ? recorder.newestNumber : 0;
  }
}
