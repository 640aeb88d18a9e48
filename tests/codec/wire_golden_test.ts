/**
 * Golden bytes of the wire format. If a change breaks this test, the format has
 * changed and needs a new protocol version.
 */
import { describe, it } from "node:test";
import { assertEquals, assertThrows } from "@std/assert";
import { CborWriter } from "../../src/codec/cbor_writer.ts";
import { encodeCbor } from "../../src/codec/cbor.ts";
import { toHex } from "../../src/util/describe_data.ts";
import { RaftError } from "../../src/contracts/errors.ts";
import {
  helloToArray,
  parseAccept,
  parseHello,
  parseSnapshotChunk,
  parseSnapshotStart,
  parseSnapshotWanted,
  relayToArray,
} from "../../src/codec/schema.ts";
import {
  decodeControl,
  decodeFrame,
  encodeControlFrame,
  encodeFrame,
  FRAME_HEADER_BYTES,
  FRAME_KIND,
  RECEIVING,
  writeFrames,
} from "../../src/codec/wire.ts";
import type { Message } from "../../src/core/message.ts";
import type { Envelope } from "../../src/contracts/transport.ts";
import { CONF, SAMPLES } from "../../src/testing/suites/transport_samples.ts";
import { unhex } from "../rsm/support.ts";

/** Each sample in its own frame, for group 1. */
const GOLDEN: { readonly [T in Message["type"]]: string } = {
  requestVote: "0000000e11990001880101010203186402f5",
  requestVoteResponse: "0000000d11990001880201010203f40000",
  requestPreVote: "0000000e1199000187030101020319012c02",
  requestPreVoteResponse: "0000000f11990001880401010203f519012a02",
  appendEntries:
    "00000048119900018a05010102030701068c0202400102430102030402400303582982646175746f838368616464566f7465720463643a34826672656d6f766501836462696e6402623066f6",
  appendEntriesResponse: "0000001611990001890601010203f51a000111701a0001116f02",
  heartbeat:
    "00000025119900018a07010102031b0000000100000000091903e81b00000001000000011a80000001",
  heartbeatResponse:
    "0000001f119900018a08010102031b001fffffffffffff1903e8190168031a8000003c",
  installSnapshot:
    "00000039119900018809010102031832028c83010203820102810481028103f5810582820163613a31820263623a320781048182016230661affffffff",
  timeoutNow: "0000000a11990001850a01010203",
  transferLeadership: "0000000b11990001860b0101020303",
  propose:
    "0000002311990001880c010102000c82410740835082646175746f81826672656d6f76650307f4",
  proposeResponse: "0000000e11990001890d010102000c030000",
  readIndex: "0000000c11990001860e01010200182c",
  readIndexResponse: "0000000e11990001870f01010200182c1863",
  removed: "0000000c119900018710010102000207",
  quiesce: "0000000b119900018611010102030c",
};

const NONE = new Uint8Array(0);

const HELLO = {
  versions: { min: 1, max: 2 },
  deployment: "orders",
  address: "a:1",
  clientAddress: null,
  target: "b:2",
  purpose: "messages",
  incarnation: "0f",
} as const;

const HELLO_HEX =
  "0000001e01896562616c73610102666f726465727363613a31f663623a3200623066";

describe("Wire format", () => {
  for (const [type, golden] of Object.entries(GOLDEN)) {
    const message = Object.values(SAMPLES).find((it) => it.type === type);
    it(`encodes ${type} as the golden bytes, and decodes them`, () => {
      if (message === undefined) {
        throw new Error(`There is no sample of ${type}`);
      }
      assertEquals(toHex(encodeFrame([{ group: 1, message }])), golden);
      assertEquals(decodeFrame(unhex(golden)), [{ group: 1, message }]);
    });
  }

  it("encodes a founding configuration as the golden bytes, and decodes them", () => {
    const message = {
      ...SAMPLES.appendEntries,
      prevLogIndex: 0,
      prevLogTerm: 0,
      entries: [],
      founding: CONF,
    };
    const golden =
      "0000003a119900018a0501010203000006808c83010203820102810481028103f5810582820163613a31820263623a320781048182016230661affffffff";
    assertEquals(toHex(encodeFrame([{ group: 1, message }])), golden);
    assertEquals(decodeFrame(unhex(golden)), [{ group: 1, message }]);
  });

  it("appends the flag of a recheck to the append and to its rejection", () => {
    for (
      const plain of [SAMPLES.appendEntries, SAMPLES.appendEntriesResponse]
    ) {
      const message = { ...plain, recheck: true } as const;
      const frame = encodeFrame([{ group: 1, message }]);
      const without = encodeFrame([{ group: 1, message: plain }]);
      assertEquals([frame.length - without.length, frame.at(-1)], [1, 0xf5]);
      assertEquals(decodeFrame(frame), [{ group: 1, message }]);
    }
  });

  it("encodes the origin of a group as the golden bytes, and decodes them", () => {
    const envelope = {
      group: 1,
      origin: 0xffff_fffe,
      message: SAMPLES.requestVote,
    };
    const golden = "00000014119900018801820" +
      "11afffffffe010203186402f5";
    assertEquals(toHex(encodeFrame([envelope])), golden);
    assertEquals(decodeFrame(unhex(golden)), [envelope]);
    const older = encodeFrame([envelope], { version: 3 });
    assertEquals(toHex(older), GOLDEN.requestVote);
  });

  it("encodes relays as the golden bytes, and decodes them", () => {
    const message = SAMPLES.timeoutNow;
    const [address, incarnation] = ["a:1", "0f"];
    const envelopes: readonly Envelope[] = [
      { group: 1, relay: { type: "to", address }, message },
      { group: 1, relay: { type: "back", address }, message },
      { group: 1, relay: { type: "from", address, incarnation }, message },
      {
        group: 1,
        origin: 0xffff_fffe,
        relay: { type: "from", address, incarnation: null },
        message,
      },
    ];
    const golden =
      "0000004611990004850a830100830063613a31f6010203850a830100830263613a31f6010203850a830100830163613a31623066010203850a83011afffffffe830163613a31f6010203";
    assertEquals(toHex(encodeFrame(envelopes)), golden);
    assertEquals(decodeFrame(unhex(golden)), envelopes);
  });

  it("encodes no relay for a host with protocol version 5", () => {
    const relay = { type: "to", address: "a:1" } as const;
    const message = SAMPLES.timeoutNow;
    const envelopes = [{ group: 1, message }, { group: 1, relay, message }];
    assertThrows(() => encodeFrame(envelopes, { version: 5 }), RaftError);
    const writer = new CborWriter();
    assertEquals(writeFrames(writer, envelopes, { version: 5 }), false);
    assertEquals(writer.length, 0);
  });

  it("encodes and decodes heartbeats of versions 2 and 3 without the field `stamp`", () => {
    const older = {
      heartbeat:
        "00000020119900018907010102031b0000000100000000091903e81b0000000100000001",
      heartbeatResponse:
        "0000001a119900018908010102031b001fffffffffffff1903e819016803",
    };
    for (const type of ["heartbeat", "heartbeatResponse"] as const) {
      const envelope = { group: 1, message: SAMPLES[type] };
      for (const version of [2, 3]) {
        assertEquals(toHex(encodeFrame([envelope], { version })), older[type]);
      }
      const { stamp: _, ...message } = SAMPLES[type];
      assertEquals(decodeFrame(unhex(older[type])), [{ group: 1, message }]);
    }
  });

  it("encodes a hello as the golden bytes, and decodes them", () => {
    const frame = encodeControlFrame(FRAME_KIND.hello, helloToArray(HELLO));
    assertEquals(toHex(frame), HELLO_HEX);
    const body = unhex(HELLO_HEX).subarray(FRAME_HEADER_BYTES);
    assertEquals(decodeControl(body, parseHello), HELLO);
  });

  it("encodes accept, refusal, ping and pong as the golden bytes", () => {
    const frames = [
      encodeControlFrame(FRAME_KIND.accept, [1, "c:3"]),
      encodeControlFrame(FRAME_KIND.refusal, ["wrongTarget", "no"]),
      encodeControlFrame(FRAME_KIND.ping, 0),
      encodeControlFrame(FRAME_KIND.pong, 0),
      encodeControlFrame(FRAME_KIND.pong, RECEIVING),
    ];
    assertEquals(frames.map(toHex), [
      "0000000702820163633a33",
      "0000001103826b77726f6e67546172676574626e6f",
      "000000021200",
      "000000021300",
      "000000021301",
    ]);
  });

  it("encodes the frames of a snapshot as the golden bytes", () => {
    const frames = [
      encodeControlFrame(FRAME_KIND.snapshotStart, [1, 9, 2, []]),
      encodeControlFrame(FRAME_KIND.snapshotChunk, [5, new Uint8Array([1])]),
      encodeControlFrame(FRAME_KIND.snapshotEnd, [6, 0xffff_ffff]),
      encodeControlFrame(FRAME_KIND.snapshotAck, [true, ""]),
    ];
    assertEquals(frames.map(toHex), [
      "00000006148401090280",
      "000000051582054101",
      "000000081682061affffffff",
      "000000041782f560",
    ]);
  });

  it("encodes the snapshot frames of version 3 as the golden bytes, and decodes them", () => {
    const conf = [[1], [], [], [], [], false, [], []];
    const start = [1, 2, 3, 4, 5, 6, conf, "token"];
    const piece = [5, new Uint8Array([1]), 0xffff_ffff] as const;
    const frames = [
      encodeControlFrame(FRAME_KIND.snapshotStart, start),
      encodeControlFrame(FRAME_KIND.snapshotWanted, 300_000),
      encodeControlFrame(FRAME_KIND.snapshotChunk, piece),
    ];
    assertEquals(frames.map(toHex), [
      "00000018148801020304050688810180808080f4808065746f6b656e",
      "00000006181a000493e0",
      "0000000a15830541011affffffff",
    ]);
    const bodies = frames.map((frame) => frame.subarray(FRAME_HEADER_BYTES));
    const [first = NONE, second = NONE, third = NONE] = bodies;
    const { token, meta } = decodeControl(first, parseSnapshotStart);
    assertEquals([token, meta.index, meta.term], ["token", 5, 6]);
    assertEquals(decodeControl(second, parseSnapshotWanted), 300_000);
    assertEquals(decodeControl(third, parseSnapshotChunk), piece);
    // Version 2 has no token.
    const older = encodeControlFrame(
      FRAME_KIND.snapshotStart,
      start.slice(0, 7),
    );
    const body = older.subarray(FRAME_HEADER_BYTES);
    assertEquals(decodeControl(body, parseSnapshotStart).token, undefined);
  });

  it("decodes the data size in a snapshotStart frame of protocol version 5", () => {
    const conf = [[1], [], [], [], [], false, [], []];
    const start = [1, 2, 3, 4, 5, 6, conf, "token", 300_000];
    const frame = encodeControlFrame(FRAME_KIND.snapshotStart, start);
    assertEquals(
      toHex(frame),
      "0000001d148901020304050688810180808080f4808065746f6b656e1a000493e0",
    );
    const body = frame.subarray(FRAME_HEADER_BYTES);
    const { bytes, token } = decodeControl(body, parseSnapshotStart);
    assertEquals([bytes, token], [300_000, "token"]);
  });

  it("decodes the relay in a snapshotStart frame of protocol version 6", () => {
    const conf = [[1], [], [], [], [], false, [], []];
    const relay = { type: "from", address: "a:1", incarnation: "0f" } as const;
    const start = [1, 2, 3, 4, 5, 6, conf, "token", 9, relayToArray(relay)];
    const frame = encodeControlFrame(FRAME_KIND.snapshotStart, start);
    assertEquals(
      toHex(frame),
      "00000022148a01020304050688810180808080f4808065746f6b656e09830163613a31623066",
    );
    const body = frame.subarray(FRAME_HEADER_BYTES);
    assertEquals(decodeControl(body, parseSnapshotStart).relay, relay);
  });

  it("decodes the features in an accept frame", () => {
    const accepted = [6, null, "0f", ["sort", "merge"]];
    const frame = encodeControlFrame(FRAME_KIND.accept, accepted);
    assertEquals(
      toHex(frame),
      "000000130284" + "06f662306682" + "64736f7274" + "656d65726765",
    );
    const body = frame.subarray(FRAME_HEADER_BYTES);
    const { features } = decodeControl(body, parseAccept);
    assertEquals(features, ["sort", "merge"]);
  });

  it("ignores additional items of later versions in hello and accept", () => {
    const longer = [...helloToArray(HELLO), "new", [1]];
    assertEquals(decodeControl(encodeCbor(longer), parseHello), HELLO);
    assertEquals(
      decodeControl(encodeCbor([1, null, "0f", [], "new"]), parseAccept),
      { version: 1, clientAddress: null, incarnation: "0f", features: [] },
    );
  });
});
