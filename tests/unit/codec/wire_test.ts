// @ts-check
/**
 * Tests of frames: limits, ownership and splitting (H15, H121, H122,
 * H132-H136).
 */
import { describe, it } from "node:test";
import { assert, assertEquals, assertThrows } from "@std/assert";
import { Encoder } from "cbor-x/encode";
import * as z from "zod/mini";
import { createEncoder } from "../../../src/codec/struct.ts";
import { ENVELOPE, type MESSAGES } from "../../../src/codec/wire_messages.ts";
import { decodeCbor, encodeCbor } from "../../../src/codec/cbor.ts";
import { RaftError } from "../../../src/contracts/errors.ts";
import {
  decodeControl,
  decodeFrame,
  encodeControlFrame,
  encodeFrame,
  encodeFrames,
  encodeRawFrame,
  FRAME_HEADER_BYTES,
  FRAME_KIND,
} from "../../../src/codec/wire.ts";
import { withHeader } from "../../support/codec/wire_fuzz.ts";
import type { Entry } from "../../../src/core/types.ts";
import type { Envelope } from "../../../src/contracts/transport.ts";
import {
  CONF,
  SAMPLES,
} from "../../../src/testing/suites/transport_samples.ts";
import { assertMentions } from "../../support/messages.ts";

function append(entries: readonly Entry[], group = 1): Envelope {
  const head = { from: 1, to: 2, term: 9, prevLogIndex: 0, prevLogTerm: 0 };
  const type = "appendEntries";
  return { group, message: { type, ...head, commitIndex: 0, entries } };
}

function command(index: number, data: Uint8Array): Entry {
  return { type: "command", term: 1, index, data };
}

function framed(value: unknown): Uint8Array {
  return encodeRawFrame(FRAME_KIND.messages, value);
}

function assertMalformed(frame: Uint8Array): void {
  const error = assertThrows(() => decodeFrame(frame), RaftError);
  assertEquals(error.code, "malformedFrame");
}

/** Returns a frame with one message, given as its tag and its fields. */
function frameOf(
  tag: unknown,
  fields: unknown,
  group: unknown = 1,
): Uint8Array {
  return framed([[group, undefined, undefined, undefined, [tag, fields]]]);
}

const APPEND = 4;
const HEARTBEAT = 6;
const BEAT = [1, 2, 3, 0, 0, 0, undefined, undefined, undefined];

const HOST_MESSAGE = {
  type: "host",
  from: 0,
  to: 0,
  term: 0,
  kind: "request",
  requestId: 1,
  data: Uint8Array.of(4, 5),
} as const;
const ALL: readonly Envelope[] = [...Object.values(SAMPLES), HOST_MESSAGE]
  .map((message) => ({ group: 1, message }));

type Message = Envelope["message"];
type Decoded<M extends Message> = z.output<typeof MESSAGES[M["type"]]>;

/** The types of the messages whose schema omits a field or a possible value. */
type Incomplete<M> = M extends Message
  ? [M, Exclude<keyof M, "type">] extends [Decoded<M>, keyof Decoded<M>] ? never
  : M["type"]
  : never;

describe("The schemas", () => {
  it("cover all fields and values of all messages, or this does not compile", () => {
    const incomplete: Record<Incomplete<Message>, never> = {};
    assertEquals(incomplete, {});
  });

  it("convert a message with createEncoder() exactly as zod would", () => {
    for (const envelope of ALL) {
      assertEquals(
        createEncoder(ENVELOPE)(envelope),
        z.encode(ENVELOPE, envelope),
      );
    }
  });
});

describe("decodeControl()", () => {
  it("returns bytes that are independent of the frame (H121)", () => {
    const chunk = { offset: 0, bytes: Uint8Array.of(1, 2) };
    const frame = encodeControlFrame("snapshotChunk", chunk);
    const body = frame.subarray(FRAME_HEADER_BYTES);
    const decoded = decodeControl("snapshotChunk", body);
    frame.fill(0xaa);
    assertEquals(decoded, chunk);
  });

  it("returns text of any length and script unchanged", () => {
    for (const unit of ["a", "é", "語", "🌳"]) {
      for (const count of [0, 1, 23, 24, 63, 64, 256]) {
        const ack = { isAccepted: false, reason: unit.repeat(count) };
        const body = encodeControlFrame("snapshotAck", ack).subarray(
          FRAME_HEADER_BYTES,
        );
        assertEquals(decodeControl("snapshotAck", body), ack);
      }
    }
  });
});

describe("decodeFrame()", () => {
  it("returns bytes that are independent of the frame (H121)", () => {
    const one = [append([command(1, new Uint8Array([1, 2, 3]))])];
    for (const envelopes of [one, ALL]) {
      const frame = encodeFrame(envelopes);
      const decoded = decodeFrame(frame);
      frame.fill(0xaa);
      assertEquals(decoded, envelopes);
    }
  });

  it("does not let a small command keep a large frame in memory", () => {
    const sizes = [10, 100_000];
    const envelopes = sizes.map((size) =>
      append([command(1, new Uint8Array(size))])
    );
    const kept = decodeFrame(encodeFrame(envelopes)).map(({ message }) => {
      assert(message.type === "appendEntries");
      const [entry] = message.entries;
      assert(entry?.type === "command");
      return entry.data.buffer.byteLength;
    });
    assertEquals(kept, sizes);
  });

  it("accepts integers up to 2^53-1 and rejects larger ones (H122)", () => {
    const encodeAll = (value: number) => {
      const conf = { ...CONF, version: value, removed: [value] };
      const entries = [{ type: "omitted", term: value, index: value }] as const;
      const envelopes = [
        { ...SAMPLES.readIndex, from: value, context: value },
        {
          ...SAMPLES.appendEntries,
          term: value,
          prevLogIndex: value - 1,
          entries,
          bootstrapConf: conf,
        },
      ].map((message) => ({ group: value, message }));
      return { envelopes, frame: encodeFrame(envelopes) };
    };
    for (const value of [2 ** 31, 2 ** 32 - 1, 2 ** 32, 2 ** 53 - 1]) {
      const { envelopes, frame } = encodeAll(value);
      assertEquals(decodeFrame(frame), envelopes);
    }
    assertMalformed(encodeAll(2 ** 53).frame);
  });

  it("rejects an append whose last index exceeds 2^53-1 (H122)", () => {
    const entries = [2 ** 53 - 1, 2 ** 53].map((index) =>
      command(index, new Uint8Array(1))
    );
    const high = { ...append(entries).message, prevLogIndex: 2 ** 53 - 2 };
    assertMalformed(encodeFrame([{ group: 1, message: high }]));
  });

  it("rejects 0 as the id of a group or a member (H15)", () => {
    assertEquals(decodeFrame(frameOf(HEARTBEAT, BEAT)).length, 1);
    assertMalformed(frameOf(HEARTBEAT, BEAT, 0));
    assertMalformed(frameOf(HEARTBEAT, BEAT.with(0, 0)));
    assertMalformed(frameOf(HEARTBEAT, BEAT.with(1, 0)));
  });

  it("rejects invalid tags, missing fields, and fields of the wrong type (H136)", () => {
    for (const tag of [-1, "6", "constructor"]) {
      assertMalformed(frameOf(tag, BEAT));
    }
    const start = BEAT.slice(0, -1);
    for (const end of [[true], ["0"], [null]]) {
      assertMalformed(frameOf(HEARTBEAT, [...start, ...end]));
    }
    assertMalformed(frameOf(HEARTBEAT, BEAT.with(2, undefined)));
    assertMalformed(frameOf(HEARTBEAT, BEAT.slice(0, 5)));
    for (const part of [{ clusterId: 2 ** 32 }, { machineVersion: 0 }]) {
      const message = SAMPLES.heartbeat;
      assertMalformed(encodeFrame([{ group: 1, message, ...part }]));
    }
    assertMalformed(framed([[]]));
    assertMalformed(framed(7));
  });

  it("accepts messages with more or fewer optional fields, from other releases", () => {
    for (const message of Object.values(SAMPLES)) {
      const envelope = { group: 1, message };
      const body = encodeFrame([envelope]).subarray(FRAME_HEADER_BYTES);
      const [items] = decodeCbor(body) as [[...unknown[], [number, unknown[]]]];
      const [tag, fields] = items.at(-1) as [number, unknown[]];
      const end = fields.findLastIndex((field) => field !== undefined) + 1;
      // The encoder omits up to five undefined fields at the end.
      const longer = [...fields, ...Array(5).fill(undefined), 7, ["new"]];
      for (const other of [longer, fields.slice(0, end)]) {
        const changed = [...items.slice(0, -1), [tag, other], "new"];
        assertEquals(decodeFrame(framed([changed])), [envelope]);
      }
    }
  });

  it("tells a later release's kinds of messages and entries from damage", () => {
    const entries = [5, [99], [2], [new Uint8Array(0)]];
    const frames = [
      frameOf(99, BEAT),
      frameOf(APPEND, [1, 2, 3, 4, 2, 0, entries]),
    ];
    for (const frame of frames) {
      const error = assertThrows(() => decodeFrame(frame), RaftError);
      assertEquals(error.code, "unsupportedFormat");
    }
  });

  it("rejects entries that cannot be in a leader's log (H136)", () => {
    // The leader has term 3, and the previous entry has index 4 and term 2.
    const withEntries = (entries: unknown) =>
      frameOf(APPEND, [1, 2, 3, 4, 2, 0, entries, undefined, undefined]);
    const none = new Uint8Array(0);
    const some = new Uint8Array(1);
    const valid = [5, [2, 1], [2, 3], [none, some]];
    assertEquals(decodeFrame(withEntries(valid)).length, 1);
    for (
      const entries of [
        [6, [1], [2], [none]],
        [5, [1, 1], [2], [none]],
        [5, [1], [2, 2], [none]],
        [5, [1], [2], []],
        [5, [4], [2], [some]],
        [5, [2], [2], [some]],
        [5, [3], [2], [some]],
        [5, [1], [1], [none]],
        [5, [1], [4], [none]],
        [5, [1, 1], [3, 2], [none, none]],
        [5, [1], [none], [none]],
        "text",
      ]
    ) assertMalformed(withEntries(entries));
  });

  it("describes only the first of many wrong items (H134)", () => {
    const wrong = new Array(1_000).fill(0);
    const conf = { ...CONF, removed: wrong };
    for (
      const message of [
        { ...SAMPLES.propose, commands: wrong },
        { ...SAMPLES.appendEntries, bootstrapConf: conf },
      ]
    ) {
      const frame = encodeFrame([{ group: 1, message }]);
      const { cause } = assertThrows(() => decodeFrame(frame), RaftError);
      assertEquals(Object(cause).issues.length, 1);
    }
  });

  it("rejects maps, tags, floats, negative numbers and indefinite lengths", () => {
    for (
      const item of [
        [0xa1, 0x69, ...new TextEncoder().encode("__proto__"), 0x01], // H133
        [0xc0, 0x60],
        [0xd9, 0x01, 0x02, 0x80],
        [0xfb, 0, 0, 0, 0, 0, 0, 0, 0],
        [0x20],
        [0x9f, 0xff],
        [0x5f, 0xff],
        [0xd9, 0xdf, 0xff, 0x82, 0x19, 0xe0, 0x00, 0x80], // a record
        [0xe0], // a packed value
        [0x1c],
      ]
    ) {
      const frame = withHeader([0x81, ...item]);
      // The scanner gives this reason, so cbor-x has not seen the item.
      assertThrows(() => decodeFrame(frame), RaftError, "Cannot decode CBOR");
    }
  });

  it("rejects excessive counts and depths before it allocates memory (H134)", () => {
    const counts = [
      [0x9a, 0xff, 0xff, 0xff, 0xff],
      [0x9b, 0, 0x1f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
      [0x5a, 0xff, 0xff, 0xff, 0xff],
      [0x7a, 0x7f, 0xff, 0xff, 0xff],
    ];
    for (const body of counts) assertMalformed(withHeader(body));
    assertMalformed(withHeader(new Uint8Array(1_000_000).fill(0x81)));
    const many = new Uint8Array(3_999_995);
    many.set([0x9a, 0, 0x3d, 0x08, 0xf6]);
    assertMalformed(withHeader(many));
  });

  it("rejects a frame with any damaged byte", () => {
    const frame = encodeFrame(ALL);
    for (const [at, byte] of frame.entries()) {
      assertThrows(() => decodeFrame(frame.with(at, byte ^ 1)), RaftError);
    }
  });

  it("rejects a length above the limit with frameTooLarge (H132)", () => {
    const error = assertThrows(
      () => decodeFrame(new Uint8Array([255, 255, 255, 255, 17, 128])),
      RaftError,
    );
    assertEquals(error.code, "frameTooLarge");
  });

  it("rejects frames that are truncated at any byte or have an additional byte", () => {
    const frame = encodeFrame([{ group: 1, message: SAMPLES.appendEntries }]);
    for (let length = 0; length < frame.length; length++) {
      assertMalformed(frame.subarray(0, length));
    }
    assertMalformed(new Uint8Array([...frame, 0]));
    for (let length = FRAME_HEADER_BYTES; length < frame.length; length++) {
      const honest = withHeader(frame.subarray(FRAME_HEADER_BYTES, length));
      assertMalformed(honest);
    }
  });
});

describe("encodeFrames()", () => {
  const entry = command(1, new Uint8Array(300));

  it("splits envelopes into several frames in order", () => {
    const envelopes = Array.from(
      { length: 10 },
      (_, i) => append([entry], i + 1),
    );
    const frames = encodeFrames(envelopes, 1_000) ?? [];
    assert(frames.length > 1);
    for (const frame of frames) assert(frame.length <= 1_004);
    const decoded = frames.flatMap((it) => decodeFrame(it));
    assertEquals(decoded, envelopes);
  });

  it("limits the number of envelopes per frame", () => {
    const beat = { group: 1, message: SAMPLES.heartbeat };
    const frames = encodeFrames(new Array(16_385).fill(beat));
    assertEquals(frames?.map((it) => decodeFrame(it).length), [8_192, 8_193]);
  });

  it("limits the number of CBOR items per frame", () => {
    const conf = { ...CONF, removed: new Array(600_000).fill(1) };
    const snapshot = { index: 1, term: 1, conf };
    const message = { ...SAMPLES.installSnapshot, snapshot };
    const envelope = { group: 1, message };
    assertEquals(encodeFrames([envelope, envelope])?.length, 2);
  });

  it("returns null if a single envelope is too large", () => {
    const large = append([command(1, new Uint8Array(2_000))]);
    assertEquals(encodeFrames([append([entry]), large], 1_000), null);
  });

  it("returns null if a message has more commands than a receiver accepts", () => {
    const commands: Uint8Array[] = new Array(65_537).fill(new Uint8Array(0));
    const message = { ...SAMPLES.propose, commands };
    assertEquals(encodeFrames([{ group: 1, message }]), null);
  });

  it("returns frames that share no memory with the encoder (H121)", () => {
    for (const envelope of ALL) {
      const frame = encodeFrame([envelope]);
      assertEquals(frame.buffer.byteLength, frame.length);
    }
  });

  it("writes the same bytes as cbor-x, also after a large frame", () => {
    encodeFrame([append([command(1, new Uint8Array(5 << 20))])]);
    const reference = new Encoder({ useRecords: false, tagUint8Array: false });
    for (let bits = 1; bits < 53; bits++) {
      for (const group of [2 ** bits - 1, 2 ** bits]) {
        const envelopes = ALL.map((envelope) => ({ ...envelope, group }));
        assertEquals(
          encodeFrame(envelopes).subarray(FRAME_HEADER_BYTES).toHex(),
          reference.encode(envelopes.map(createEncoder(ENVELOPE))).toHex(),
        );
      }
    }
  });

  it("writes text that UTF-8 would alter without a tag", () => {
    const refusal = { code: "\ufeffa", message: "b\ud800" };
    const frame = encodeControlFrame("refusal", refusal);
    assertEquals(
      decodeControl("refusal", frame.subarray(FRAME_HEADER_BYTES)),
      { code: "a", message: "b\ufffd" },
    );
  });

  it("writes an entry of the default maximum size into one frame", () => {
    const envelope = append([command(1, new Uint8Array(8 << 20).fill(7))]);
    assertEquals(decodeFrame(encodeFrame([envelope])), [envelope]);
  });
});

describe("CborWriter", () => {
  it("writes each integer in its shortest form", () => {
    const hex = (value: number) => encodeCbor(value).toHex();
    assertEquals(hex(23), "17");
    assertEquals(hex(24), "1818");
    assertEquals(hex(255), "18ff");
    assertEquals(hex(256), "190100");
    assertEquals(hex(65_536), "1a00010000");
    assertEquals(hex(2 ** 32), "1b0000000100000000");
    assertEquals(hex(2 ** 53 - 1), "1b001fffffffffffff");
  });

  it("names the position of a value that cannot be encoded", () => {
    const error = assertThrows(
      () => encodeCbor({ items: [1, { price: new URL("file:///") }] }),
      TypeError,
    );
    assertMentions(error.message, "items.1.price", "URL");
  });
});
