/**
 * The frames that a peer may send (RFC 9113, sections 5.1, 6 and 8), as one
 * table. `frames.ts` checks only what it needs to find a frame's content.
 *
 * @module
 */
import { viewOf } from "../internal.ts";
import { ERROR, FLAG, FRAME, type Http2Frame } from "./frames.ts";
import type { HeaderField } from "./hpack.ts";

/** The state of a stream, as far as it limits what the peer may send. */
export type StreamState =
  /** Stream 0, which stands for the connection. */
  | "connection"
  /** Nobody has opened the stream yet. */
  | "idle"
  /** The peer may still send its body. */
  | "open"
  /** The peer has ended its body, or has reset the stream. */
  | "ended"
  /** This side may have reset the stream, and the peer may not know it yet. */
  | "reset";

/** What the rules know about the stream of a frame. */
export interface Stream {
  readonly state: StreamState;
  /** Bytes that the peer may still send. */
  readonly receiveWindow: number;
  /** Bytes that this side may still send. */
  readonly sendWindow: number;
  /** Bytes of the body that `content-length` still promises, if it is set. */
  readonly promised: number | undefined;
  /** The decoded content of a HEADERS frame. */
  readonly fields: readonly HeaderField[];
}

/** A broken rule. It ends either the stream or the whole connection. */
export interface Http2Violation {
  readonly scope: "stream" | "connection";
  readonly code: number;
  readonly reason: string;
}

interface FrameCheck extends Http2Violation {
  /** The states in which the check applies. Default: all. */
  readonly states?: readonly StreamState[];
  fails(frame: Http2Frame, stream: Stream): boolean;
}

interface FrameRule {
  /** In any other state, the frame is a PROTOCOL_ERROR of the connection. */
  readonly states: readonly StreamState[];
  /** Any other length is a FRAME_SIZE_ERROR of the connection. */
  readonly hasLength?: (length: number, flags: number) => boolean;
  /** The first check that fails decides. */
  readonly checks?: readonly FrameCheck[];
}

/** The numbers of the settings (section 6.5.2). */
export const SETTING = {
  tableSize: 1,
  push: 2,
  maxCalls: 3,
  initialWindow: 4,
  maxFrameSize: 5,
} as const;
const MAX_WINDOW = 2 ** 31 - 1;
/** Length of a priority, in a PRIORITY frame or before a header block. */
const PRIORITY_BYTES = 5;

const REQUIRED_FIELDS = [":method", ":scheme", ":path"];
const PSEUDO_FIELDS = [...REQUIRED_FIELDS, ":authority"];
/** Visible ASCII characters, without capitals and colons (section 8.2.1). */
const FIELD_NAME = /^[!-9;-@[-~]+$/;
const HTTP1_FIELD =
  /^(?:connection|keep-alive|proxy-connection|transfer-encoding|upgrade)$/;

const WRONG_LENGTH: FrameCheck = {
  ...ofStream(ERROR.protocol, "The body differs from its content-length"),
  states: ["idle", "open"],
  fails({ content, flags, type }, { promised }) {
    if (promised === undefined) return false;
    const left = promised - (type === FRAME.data ? content.length : 0);
    return (flags & FLAG.endStream) === 0 ? !(left >= 0) : left !== 0;
  },
};

/** Frames of other types are ignored (section 5.5). */
const RULES: Readonly<Record<number, FrameRule>> = {
  [FRAME.data]: {
    states: ["open", "ended", "reset"],
    checks: [{
      ...ofStream(ERROR.streamClosed, "The peer has ended the stream"),
      fails: (_, { state }) => state === "ended",
    }, {
      ...ofConnection(
        ERROR.flowControl,
        "The peer has exceeded the flow-control window",
      ),
      fails: ({ length }, { receiveWindow }) => length > receiveWindow,
    }, WRONG_LENGTH],
  },
  [FRAME.headers]: {
    states: ["idle", "open", "ended", "reset"],
    hasLength: (length, flags) => length >= priorityBytes(flags),
    checks: [{
      ...ofConnection(ERROR.protocol, "The peer must not open this stream"),
      states: ["idle"],
      fails: ({ id }) => id % 2 === 0,
    }, {
      ...ofConnection(ERROR.streamClosed, "The peer has ended the stream"),
      fails: (_, { state }) => state === "ended",
    }, {
      // Headers on a reset stream are dropped, but must be decoded first.
      // Counting them as errors limits their number.
      ...ofStream(ERROR.streamClosed, "The stream was reset"),
      fails: (_, { state }) => state === "reset",
    }, {
      ...ofStream(ERROR.protocol, "A stream depends on itself"),
      states: ["idle", "open"],
      fails: ({ content, flags, id }) =>
        priorityBytes(flags) > 0 && readUint31(content) === id,
    }, {
      ...ofStream(ERROR.protocol, "The headers are malformed"),
      states: ["idle"],
      fails: (_, { fields }) => !isRequestHead(fields),
    }, {
      ...ofStream(ERROR.protocol, "The trailers are malformed"),
      states: ["open"],
      fails: ({ flags }, { fields }) =>
        (flags & FLAG.endStream) === 0 || !fields.every(isField),
    }, WRONG_LENGTH],
  },
  [FRAME.priority]: {
    states: ["idle", "open", "ended", "reset"],
    hasLength: (length) => length === PRIORITY_BYTES,
    checks: [{
      // The stream may be idle, and then it must not be reset.
      ...ofConnection(ERROR.protocol, "A stream depends on itself"),
      fails: ({ content, id }) => readUint31(content) === id,
    }],
  },
  [FRAME.reset]: {
    states: ["open", "ended", "reset"],
    hasLength: (length) => length === 4,
  },
  [FRAME.settings]: {
    states: ["connection"],
    hasLength: (length, flags) =>
      (flags & FLAG.ack) === 0 ? length % 6 === 0 : length === 0,
    checks: [
      settingRange(SETTING.push, [0, 1], ERROR.protocol),
      settingRange(SETTING.initialWindow, [0, MAX_WINDOW], ERROR.flowControl),
      settingRange(
        SETTING.maxFrameSize,
        [2 ** 14, 2 ** 24 - 1],
        ERROR.protocol,
      ),
    ],
  },
  // Clients cannot push.
  [FRAME.push]: { states: [] },
  [FRAME.ping]: { states: ["connection"], hasLength: (length) => length === 8 },
  [FRAME.goaway]: {
    states: ["connection"],
    hasLength: (length) => length >= 8,
  },
  [FRAME.window]: {
    states: ["connection", "open", "ended", "reset"],
    hasLength: (length) => length === 4,
    checks: [{
      ...ofStream(ERROR.protocol, "A window update has an increment of 0"),
      states: ["connection", "open", "ended"],
      fails: ({ content }) => readUint31(content) === 0,
    }, {
      ...ofStream(ERROR.flowControl, "A window is too large"),
      fails: ({ content }, { sendWindow }) =>
        sendWindow + readUint31(content) > MAX_WINDOW,
    }],
  },
  // Valid CONTINUATION frames have already been merged into their HEADERS.
  [FRAME.continuation]: { states: [] },
};

/**
 * Returns the first rule that a frame breaks. On stream 0, the caller must end
 * the connection whatever the scope is.
 */
export function findViolation(
  frame: Http2Frame,
  stream: Stream,
): Http2Violation | undefined {
  const { content, flags, id, type } = frame;
  const rule = RULES[type];
  if (rule === undefined) return undefined;
  if (!rule.states.includes(stream.state)) {
    const reason = `A frame of type ${type} is not allowed on stream ${id}`;
    return ofConnection(ERROR.protocol, reason);
  }
  if (rule.hasLength?.(content.length, flags) === false) {
    const reason =
      `A frame of type ${type} cannot have ${content.length} bytes`;
    return ofConnection(ERROR.frameSize, reason);
  }
  return rule.checks?.find(({ fails, states }) =>
    states?.includes(stream.state) !== false && fails(frame, stream)
  );
}

/** Returns the length of the priority that begins a HEADERS frame. */
export function priorityBytes(flags: number): number {
  return (flags & FLAG.priority) === 0 ? 0 : PRIORITY_BYTES;
}

/** Reads the stream id or window increment that begins a frame. */
export function readUint31(content: Uint8Array): number {
  return viewOf(content).getUint32(0) & 0x7fff_ffff;
}

/** Returns all values of one setting in a SETTINGS frame, in their order. */
export function readSetting(content: Uint8Array, setting: number): number[] {
  const view = viewOf(content);
  const values: number[] = [];
  for (let at = 0; at < content.length; at += 6) {
    if (view.getUint16(at) === setting) values.push(view.getUint32(at + 2));
  }
  return values;
}

function ofStream(code: number, reason: string): Http2Violation {
  return { scope: "stream", code, reason };
}

function ofConnection(code: number, reason: string): Http2Violation {
  return { scope: "connection", code, reason };
}

function settingRange(
  setting: number,
  [min, max]: readonly [number, number],
  code: number,
): FrameCheck {
  return {
    ...ofConnection(code, `Setting ${setting} must be from ${min} to ${max}`),
    fails: ({ content }) =>
      readSetting(content, setting).some((value) => value < min || value > max),
  };
}

/** Checks that the pseudo-headers come first, each once (section 8.3). */
function isRequestHead(fields: readonly HeaderField[]): boolean {
  const seen: string[] = [];
  for (const [name, value] of fields) {
    if (!PSEUDO_FIELDS.includes(name) || seen.includes(name)) break;
    if (value === "" || !isFieldValue(value)) return false;
    seen.push(name);
  }
  return REQUIRED_FIELDS.every((name) => seen.includes(name)) &&
    fields.slice(seen.length).every(isField);
}

/** Returns true for a valid field that is not a pseudo-header (section 8.2). */
function isField([name, value]: HeaderField): boolean {
  if (name === "te") return value.toLowerCase() === "trailers";
  if (name === "content-length") return /^\d+$/.test(value);
  return FIELD_NAME.test(name) && !HTTP1_FIELD.test(name) &&
    isFieldValue(value);
}

function isFieldValue(value: string): boolean {
  return !/[\0\r\n]/.test(value);
}
