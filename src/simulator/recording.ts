/**
 * Replays the recording of a member, see `host/engine/flight_recorder.ts`. The real
 * core gets the same inputs again and must reach the same state.
 *
 * @module
 */
import { viewOf } from "../util/bytes.ts";
import { crc32 } from "../codec/checksum.ts";
import { decodeCbor } from "../codec/cbor.ts";
import { RawNode } from "../core/raw_node.ts";
import { EMPTY_CONF, INITIAL_HARD_STATE } from "../core/types.ts";
import { isRaftError, messageOf, RaftError } from "../contracts/errors.ts";
import {
  digestOfReady,
  type Field,
  INPUTS,
  type RecordedMember,
  RECORDING_MAGIC,
  SizeWriter,
  stateOf,
} from "../host/engine/flight_recorder.ts";
import { describeBoth } from "../util/describe_data.ts";

/** Number of items of a list in the description of an input. */
const MAX_ITEMS = 8;

/** The result of {@linkcode replayRecording}. */
export interface ReplayedRecording {
  /** The recorded member. */
  readonly member: RecordedMember;
  /** The core after the last input. A test can give it further inputs. */
  readonly core: RawNode;
  /** Number of inputs. */
  readonly inputCount: number;
  /** The last error that the core threw; `undefined` for none. */
  readonly error: unknown;
  /** The first difference from the recording; `undefined` if there is none. */
  readonly difference: string | undefined;
}

type RecordedState = readonly [name: "state", fields: readonly Field[]];
type Input = readonly [
  name: typeof INPUTS[number],
  parameters: readonly unknown[],
  drawn: readonly number[],
  digest: number,
];
type Recording = readonly [
  member: RecordedMember,
  first: RecordedState,
  ...records: readonly (Input | RecordedState)[],
];

/** Returns true if a file begins like a recording of a member. */
export function isRecording(bytes: Uint8Array): boolean {
  return textAt(bytes, RECORDING_MAGIC.length - 1) ===
    RECORDING_MAGIC.slice(0, -1);
}

/**
 * Gives the recorded inputs of a member to a new core. Stops at the first
 * difference from the recording.
 *
 * @param bytes The result of `RaftGroup.recording`.
 * @param onInput Called after each input with a line of text: the input, what
 * the core returned, and the state of the core.
 * @throws {RaftError} `corrupt` if the file is not a recording or is damaged,
 * `unsupportedFormat` if another version of this library wrote it.
 */
export function replayRecording(
  bytes: Uint8Array,
  onInput?: (line: string) => void,
): ReplayedRecording {
  const [member, [, fields], ...records] = parseRecording(bytes);
  const draws: number[] = [];
  const core = restore(member, fields, () => draws.shift() ?? 0);
  let inputCount = 0;
  let error: unknown;
  const result = (difference?: string) => (
    { member, core, inputCount, error, difference }
  );
  for (const record of records) {
    if (record[0] === "state") {
      const difference = differenceOf(core, record[1]);
      if (difference === undefined) continue;
      return result(`after input ${inputCount}: ${difference}`);
    }
    const [name, parameters, drawn, digest] = record;
    if (!INPUTS.includes(name)) throw otherRelease(`method ${name}`);
    inputCount++;
    draws.splice(0, Infinity, ...drawn);
    let given = parameters;
    let returned: unknown;
    try {
      given = parameters.map(withBytes);
      returned = Reflect.apply(core[name], core, given);
    } catch (thrown) {
      error = thrown;
      returned = messageOf(thrown);
    }
    onInput?.(
      `${inputCount} ${describe(name, given, returned)} ${roleOf(core)}`,
    );
    if (digestOfReady(name, returned) !== digest) {
      return result(`input ${inputCount}: the core returns another Ready`);
    }
  }
  return result();
}

function parseRecording(bytes: Uint8Array): Recording {
  const start = RECORDING_MAGIC.length;
  const end = bytes.length - 4;
  if (!isRecording(bytes) || end < start) {
    throw corrupt("the file is not a recording of a member");
  }
  if (textAt(bytes, start) !== RECORDING_MAGIC) throw otherRelease("format");
  const view = viewOf(bytes);
  if (view.getUint32(end) !== crc32(bytes.subarray(0, end))) {
    throw corrupt(
      "its checksum is wrong, so the file is damaged or incomplete",
    );
  }
  try {
    const content = decodeCbor(bytes.subarray(start, end));
    if (isContent(content)) return content;
  } catch {
    // Ignore this error, because it only names a position in the CBOR. The
    // error below is clearer.
  }
  throw corrupt("its content is damaged");
}

/** Checks the form of a recording. The core checks the parameters of inputs. */
function isContent(content: unknown): content is Recording {
  if (!Array.isArray(content)) return false;
  const [member, first, ...records] = content;
  const isState = (record: unknown) =>
    Array.isArray(record) && record[0] === "state" &&
    Array.isArray(record[1]) && record[1].every(Array.isArray);
  const isInput = (record: unknown) =>
    Array.isArray(record) && typeof record[0] === "string" &&
    Array.isArray(record[1]) && Array.isArray(record[2]);
  return typeof member === "object" && member !== null && isState(first) &&
    records.every((record) => isState(record) || isInput(record));
}

/** Returns the first `length` bytes as text. */
function textAt(bytes: Uint8Array, length: number): string {
  return new TextDecoder().decode(bytes.subarray(0, length));
}

function corrupt(why: string): RaftError {
  return new RaftError("corrupt", `Cannot replay the recording: ${why}`);
}

function otherRelease(what: string): RaftError {
  return new RaftError(
    "unsupportedFormat",
    `Cannot replay the recording: another release wrote it, with a different ${what}. Use the release that the member ran`,
  );
}

/** Returns a core with the recorded fields. */
function restore(
  { config, id }: RecordedMember,
  fields: readonly Field[],
  random: () => number,
): RawNode {
  try {
    const core = new RawNode({
      id,
      config,
      random,
      restored: {
        hardState: INITIAL_HARD_STATE,
        snapshot: { index: 0, term: 0, conf: EMPTY_CONF },
        firstIndex: 1,
        lastIndex: 0,
        prevTerm: 0,
        termRuns: [],
        tail: [],
        appliedIndex: 0,
      },
    });
    let at = 0;
    core.saveOrRestore(<T>(name: string) => {
      const [recorded, value] = fields[at++] ?? [];
      if (recorded !== name) throw otherRelease(`field ${recorded ?? name}`);
      return withBytes(value) as T;
    });
    return core;
  } catch (error) {
    if (isRaftError(error)) throw error;
    throw corrupt(`its state is not valid: ${messageOf(error)}`);
  }
}

/** Returns the first field of a core that differs from a recorded state. */
function differenceOf(
  core: RawNode,
  recorded: readonly Field[],
): string | undefined {
  const writer = new SizeWriter();
  writer.value(stateOf(core));
  const own = decodeCbor(writer.finish()) as readonly Field[];
  for (const [at, [name, value]] of own.entries()) {
    const [left, right] = describeBoth(recorded[at]?.[1], value);
    if (left !== right) return `${name} is ${right}, recorded ${left}`;
  }
  return undefined;
}

/** Replaces each `{size}` by a byte array of this size. */
function withBytes(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(withBytes);
  if (typeof value !== "object" || value === null) return value;
  if ("size" in value) return new Uint8Array(Number(value.size));
  return Object.fromEntries(
    Object.entries(value).map(([name, part]) => [name, withBytes(part)]),
  );
}

function describe(
  name: string,
  parameters: readonly unknown[],
  returned: unknown,
): string {
  const text = (value: unknown) => JSON.stringify(value, shorten);
  const result = returned === undefined ? "" : ` = ${text(returned)}`;
  return `${name}(${parameters.map(text).join(", ")})${result}`;
}

/** Replaces byte arrays by their sizes. Leaves out empty lists. */
function shorten(_: string, value: unknown): unknown {
  if (value instanceof Uint8Array) return `${value.length} bytes`;
  if (!Array.isArray(value)) return value;
  if (value.length === 0) return undefined;
  const rest = value.length - MAX_ITEMS;
  return rest > 0 ? [...value.slice(0, MAX_ITEMS), `${rest} more`] : value;
}

function roleOf(core: RawNode): string {
  const { appliedIndex, commitIndex, lastIndex, leader, role, term } = core;
  return `[${role} in term ${term}, leader ${leader}, last ${lastIndex}, committed ${commitIndex}, applied ${appliedIndex}]`;
}
