/**
 * Golden bytes of the wire format. If a change breaks this test, the format has
 * changed and needs a new protocol version.
 */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { encodeCbor } from "../../src/codec/cbor.ts";
import { toHex } from "../../src/util/bytes.ts";
import {
  acceptToArray,
  helloToArray,
  parseAccept,
  parseHello,
  parseOwnAddress,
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
} from "../../src/codec/wire.ts";
import type { Message } from "../../src/core/message.ts";
import type { Envelope } from "../../src/contracts/transport.ts";
import { CONF, SAMPLES } from "../../src/testing/suites/transport_samples.ts";
import { unhex } from "../rsm/support.ts";

/** Each sample in its own frame, for group 1. */
const GOLDEN: { readonly [T in Message["type"]]: string } = {
  requestVote: "00000010119900018a010101020300f6186402f5",
  requestVoteResponse: "0000000f119900018a020101020300f6f40000",
  requestPreVote: "000000101199000189030101020300f619012c02",
  requestPreVoteResponse: "00000011119900018a040101020300f6f519012a02",
  appendEntries:
    "0000004f119900018d050101020300f60701068c0202400102430102030402400303582d82646175746f838368616464566f7465720463643a34826672656d6f7665018368726567697374657202623066f6f4",
  appendEntriesResponse:
    "00000019119900018c060101020300f6f51a000111701a0001116f02f4",
  heartbeat:
    "00000027119900018c070101020300f61b0000000100000000091903e81b00000001000000011a80000001",
  heartbeatResponse:
    "00000020119900018b080101020300f61b001fffffffffffff1903e81901681a8000003c",
  installSnapshot:
    "0000003b119900018a090101020300f61832028c83010203820102810481028103f5810582820163613a31820263623a320781048182016230661affffffff",
  timeoutNow: "0000000c11990001870a0101020300f6",
  transferLeadership: "0000000d11990001880b0101020300f603",
  propose:
    "00000026119900018b0c0101020000f60c0382410740835082646175746f81826672656d6f76650307f4",
  proposeResponse: "00000010119900018b0d0101020000f60c030000",
  readIndex: "0000000e11990001880e0101020000f6182c",
  readIndexResponse: "0000001011990001890f0101020000f6182c1863",
  removed: "0000000f119900018a100101020000f60207f6",
  quiesce: "0000000d1199000188110101020300f60c",
};

const NONE = new Uint8Array(0);

const HELLO = {
  versions: { min: 1, max: 2 },
  deployment: "orders",
  address: "a:1",
  clientAddress: null,
  target: "b:2",
  purpose: "messages",
  storageId: "0f",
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

  it("encodes a bootstrap configuration as the golden bytes, and decodes them", () => {
    const message = {
      ...SAMPLES.appendEntries,
      prevLogIndex: 0,
      prevLogTerm: 0,
      entries: [],
      bootstrapConf: CONF,
    };
    const golden =
      "0000003d119900018d050101020300f6000006808c83010203820102810481028103f5810582820163613a31820263623a320781048182016230661afffffffff4";
    assertEquals(toHex(encodeFrame([{ group: 1, message }])), golden);
    assertEquals(decodeFrame(unhex(golden)), [{ group: 1, message }]);
  });

  it("encodes the flag of a recheck as the last item of the append and of its rejection", () => {
    for (
      const plain of [SAMPLES.appendEntries, SAMPLES.appendEntriesResponse]
    ) {
      const message = { ...plain, recheck: true } as const;
      const frame = encodeFrame([{ group: 1, message }]);
      const without = encodeFrame([{ group: 1, message: plain }]);
      assertEquals([without.at(-1), frame.at(-1)], [0xf4, 0xf5]);
      assertEquals(decodeFrame(frame), [{ group: 1, message }]);
    }
  });

  it("encodes the cluster id of a group as the golden bytes, and decodes them", () => {
    const envelope = {
      group: 1,
      clusterId: 0xffff_fffe,
      message: SAMPLES.requestVote,
    };
    const golden = "00000014119900018a01010102031afffffffef6186402f5";
    assertEquals(toHex(encodeFrame([envelope])), golden);
    assertEquals(decodeFrame(unhex(golden)), [envelope]);
  });

  it("encodes the version of a machine as the last item, and decodes it", () => {
    const message = SAMPLES.timeoutNow;
    const envelope = { group: 1, machineVersion: 7, message };
    const golden = "0000000d11990001880a0101020300f607";
    assertEquals(toHex(encodeFrame([envelope])), golden);
    assertEquals(decodeFrame(unhex(golden)), [envelope]);
  });

  it("encodes relays as the golden bytes, and decodes them", () => {
    const message = SAMPLES.timeoutNow;
    const [address, storageId] = ["a:1", "0f"];
    const envelopes: readonly Envelope[] = [
      { group: 1, relay: { type: "to", address }, message },
      { group: 1, relay: { type: "back", address }, message },
      { group: 1, relay: { type: "from", address, storageId }, message },
      {
        group: 1,
        clusterId: 0xffff_fffe,
        relay: { type: "from", address, storageId: null },
        message,
      },
    ];
    const golden =
      "0000004211990004870a0101020300830063613a31f6870a0101020300830263613a31f6870a0101020300830163613a31623066870a010102031afffffffe830163613a31f6";
    assertEquals(toHex(encodeFrame(envelopes)), golden);
    assertEquals(decodeFrame(unhex(golden)), envelopes);
  });

  it("encodes a hello as the golden bytes, and decodes them", () => {
    const frame = encodeControlFrame(FRAME_KIND.hello, helloToArray(HELLO));
    assertEquals(toHex(frame), HELLO_HEX);
    const body = unhex(HELLO_HEX).subarray(FRAME_HEADER_BYTES);
    assertEquals(decodeControl(body, parseHello), HELLO);
  });

  it("encodes refusal, ping and pong as the golden bytes", () => {
    const frames = [
      encodeControlFrame(FRAME_KIND.refusal, ["wrongTarget", "no"]),
      encodeControlFrame(FRAME_KIND.ping, 0),
      encodeControlFrame(FRAME_KIND.pong, 0),
      encodeControlFrame(FRAME_KIND.pong, RECEIVING),
    ];
    assertEquals(frames.map(toHex), [
      "0000001103826b77726f6e67546172676574626e6f",
      "000000021200",
      "000000021300",
      "000000021301",
    ]);
  });

  it("encodes the frames of a snapshot as the golden bytes, and decodes them", () => {
    const conf = [[1], [], [], [], [], false, [], [], 0, [], []];
    const relay = { type: "from", address: "a:1", storageId: "0f" } as const;
    const start = [1, 2, 3, 4, 5, 6, conf, "token", 9, relayToArray(relay)];
    const chunk = [5, new Uint8Array([1]), 0xffff_ffff] as const;
    const frames = [
      encodeControlFrame(FRAME_KIND.snapshotStart, start),
      encodeControlFrame(FRAME_KIND.snapshotWanted, 300_000),
      encodeControlFrame(FRAME_KIND.snapshotChunk, chunk),
      encodeControlFrame(FRAME_KIND.snapshotEnd, [6, 0xffff_ffff]),
      encodeControlFrame(FRAME_KIND.snapshotAck, [true, ""]),
    ];
    assertEquals(frames.map(toHex), [
      "00000025148a0102030405068b810180808080f4808000808065746f6b656e09830163613a31623066",
      "00000006181a000493e0",
      "0000000a15830541011affffffff",
      "000000081682061affffffff",
      "000000041782f560",
    ]);
    const bodies = frames.map((frame) => frame.subarray(FRAME_HEADER_BYTES));
    const [first = NONE, second = NONE, third = NONE] = bodies;
    const { meta, ...rest } = decodeControl(first, parseSnapshotStart);
    assertEquals([meta.index, meta.term, meta.conf.voters], [5, 6, [1]]);
    const route = { group: 1, from: 2, to: 3, term: 4, relay };
    assertEquals(rest, { ...route, token: "token", bytes: 9 });
    assertEquals(decodeControl(second, parseSnapshotWanted), 300_000);
    assertEquals(decodeControl(third, parseSnapshotChunk), chunk);
  });

  it("encodes an accept as the golden bytes, and decodes them", () => {
    const accept = {
      version: 1,
      clientAddress: null,
      storageId: "0f",
      features: ["sort", "merge"],
    };
    const frame = encodeControlFrame(FRAME_KIND.accept, acceptToArray(accept));
    assertEquals(
      toHex(frame),
      "000000130284" + "01f662306682" + "64736f7274" + "656d65726765",
    );
    const body = frame.subarray(FRAME_HEADER_BYTES);
    assertEquals(decodeControl(body, parseAccept), accept);
  });

  it("encodes the question for an address as purpose 2, and decodes the golden bytes of the response", () => {
    assertEquals(helloToArray({ ...HELLO, purpose: "address" })[7], 2);
    const frame = encodeControlFrame(FRAME_KIND.address, ["a:1"]);
    assertEquals(toHex(frame), "0000000607" + "8163613a31");
    const body = frame.subarray(FRAME_HEADER_BYTES);
    assertEquals(decodeControl(body, parseOwnAddress), "a:1");
  });

  it("ignores additional items of later versions in hello and accept", () => {
    const longer = [...helloToArray(HELLO), "new", [1]];
    assertEquals(decodeControl(encodeCbor(longer), parseHello), HELLO);
    assertEquals(
      decodeControl(encodeCbor([1, null, "0f", [], "new"]), parseAccept),
      { version: 1, clientAddress: null, storageId: "0f", features: [] },
    );
  });
});
