/**
 * The flight recorder. It keeps the latest inputs of each member's core, so
 * that a fault in production can be reproduced (see `sim/recording.ts`).
 *
 * The core is synchronous, and its behaviour depends only on its state and its
 * inputs. A replay therefore needs the state at some time and all later inputs.
 * The inputs are the calls in {@linkcode INPUTS} and the random numbers that
 * these calls drew.
 *
 * All members of a process write their inputs into one segment. When it is full,
 * a new segment begins. The process keeps the last two segments. In each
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
import { CborWriter } from "../../codec/cbor_writer.ts";
import { crc32 } from "../../codec/checksum.ts";
import type { CoreConfig } from "../../core/config.ts";
import { RawNode, type RawNodeOptions } from "../../core/raw_node.ts";
import type { Ready } from "../../core/ready.ts";
import type { GroupId, MemberId } from "../../core/types.ts";
import type { StopReason } from "../../contracts/status.ts";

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
  "takeAnswers",
  "tick",
  "transferLeadership",
  "wake",
] as const;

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

/** Records of all members in this process. */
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
    const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
    for (let at = 0; at < bytes.length;) {
      const end = at + view.getUint32(at + 4);
      if (view.getUint32(at) === member) {
        target.raw(bytes.subarray(at + HEAD_BYTES, end));
      }
      at = end;
    }
  }
}

/** The last two segments by number. */
const segments = new Map([[1, new Segment()]]);
let newest = 1;
let memberCount = 0;

/** Describes the member in a recording. */
export interface RecordedMember {
  /** Number of the group. */
  readonly group: GroupId;
  /** Id of the member. */
  readonly node: MemberId;
  /** The settings of the core that differ from the defaults. */
  readonly config: Partial<CoreConfig>;
  /** Why the member stopped; `null` if it was running. */
  readonly stopped: Pick<StopReason, "code" | "message"> | null;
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
export class RecordedNode extends RawNode {
  /** Marks the records of this member. */
  #member = ++memberCount;
  readonly #config: Partial<CoreConfig>;
  /** The random numbers that the current input has drawn. */
  readonly #drawn: number[];
  /** Number of the segment that has this member's last state; 0 for none. */
  #segment = 0;

  constructor(options: RawNodeOptions) {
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
    this.#drawn = drawn;
    this.#config = options.config ?? {};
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
    file.value({ group, node: this.id, config: this.#config, stopped });
    for (const segment of segments.values()) segment.copy(this.#member, file);
    file.value(["state", stateOf(this)]);
    file.byte(0xff);
    const { length } = file;
    const checksum = crc32(file.writtenSince(0));
    file.reserve(4);
    file.patch(length, 4, checksum);
    return file.finish();
  }

  /**
   * Writes the state into the newest segment. If there is no room, discards the
   * recording, because it would have a gap.
   */
  #begin(): void {
    const segment = segments.get(newest);
    this.#drawn.length = 0;
    if (segment === undefined || segment.stateBytes > STATES_BYTES) {
      if (this.#segment > 0) this.#member = ++memberCount;
      this.#segment = 0;
      return;
    }
    const before = segment.length;
    segment.add(this.#member, ["state", stateOf(this)]);
    segment.stateBytes += segment.length - before;
    this.#segment = newest;
  }

  #record(name: string, parameters: readonly unknown[], result: unknown): void {
    // Do not record a call of `takeAnswers` that returned no answers. Such
    // calls are frequent and change nothing.
    if (Array.isArray(result) && result.length === 0) return;
    const segment = segments.get(this.#segment);
    if (segment !== undefined) {
      const digest = digestOfReady(name, result);
      segment.add(this.#member, [name, parameters, this.#drawn, digest]);
      this.#drawn.length = 0;
      // If the states are large, the segment may grow, so that it also has room
      // for inputs.
      const fullBytes = Math.max(SEGMENT_BYTES, 2 * segment.stateBytes);
      if (this.#segment === newest && segment.length >= fullBytes) {
        segments.delete(newest - 1);
        segments.set(++newest, new Segment());
      }
    }
    if (this.#segment !== newest) this.#begin();
  }

  static {
    for (const name of INPUTS) {
      const method = RawNode.prototype[name];
      const recorded = function (
        this: RecordedNode,
        ...parameters: readonly unknown[]
      ): unknown {
        let result: unknown;
        try {
          return result = Reflect.apply(method, this, parameters);
        } finally {
          this.#record(name, parameters, result);
        }
      };
      Reflect.set(RecordedNode.prototype, name, recorded);
    }
  }
}
