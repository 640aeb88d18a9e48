/**
 * Golden bytes of the wire format. If a change breaks this test, the format has
 * changed and needs a new protocol version.
 */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { encodeCbor } from "../../../src/codec/cbor.ts";
import { toHex } from "../../../src/util/bytes.ts";
import {
  acceptToArray,
  helloToArray,
  parseAccept,
  parseHello,
  parseOwnAddress,
  parseSnapshotChunk,
  parseSnapshotStart,
  parseSnapshotWanted,
} from "../../../src/codec/schema.ts";
import {
  decodeControl,
  decodeFrame,
  encodeControlFrame,
  encodeFrame,
  FRAME_HEADER_BYTES,
  FRAME_KIND,
  RECEIVING,
} from "../../../src/codec/wire.ts";
import type { Message } from "../../../src/core/message.ts";
import {
  CONF,
  SAMPLES,
} from "../../../src/testing/suites/transport_samples.ts";
import { unhex } from "../../support/rsm/support.ts";

/** Each sample in its own frame, for group 1. */
const GOLDEN: { readonly [T in Message["type"]]: string } = {
  requestVote: "0000000f1199000189010101020300186402f5",
  requestVoteResponse: "0000000e1199000189020101020300f40000",
  requestPreVote: "0000000f119900018803010102030019012c02",
  requestPreVoteResponse: "000000101199000189040101020300f519012a02",
  appendEntries:
    "0000005e119900018c0501010203000701068c020250303132333435363738396162636465660102430102030402400303582d82646175746f838368616464566f7465720463643a34826672656d6f7665018368726567697374657202623066f6f4",
  appendEntriesResponse:
    "00000018119900018b060101020300f51a000111701a0001116f02f4",
  heartbeat:
    "00000028119900018c0701010203001b0000000100000000091903e81b00000001000000011a800000011864",
  heartbeatResponse:
    "0000001f119900018a0801010203001b001fffffffffffff1903e81901681a8000003c",
  installSnapshot:
    "0000003a11990001890901010203001832028c83010203820102810481028103f5810582820163613a31820263623a320781048182016230661affffffff",
  timeoutNow: "0000000b11990001860a0101020300",
  transferLeadership: "0000000c11990001870b010102030003",
  propose:
    "00000025119900018a0c01010200000c0382410740835082646175746f81826672656d6f76650307f4",
  proposeResponse: "0000000f119900018a0d01010200000c030000",
  readIndex: "0000000d11990001870e0101020000182c",
  readIndexResponse: "0000000f11990001880f0101020000182c1863",
  removed: "0000000e11990001891001010200000207f6",
  quiesce: "0000000c11990001871101010203000c",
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
      "0000003c119900018c050101020300000006808c83010203820102810481028103f5810582820163613a31820263623a320781048182016230661afffffffff4";
    assertEquals(toHex(encodeFrame([{ group: 1, message }])), golden);
    assertEquals(decodeFrame(unhex(golden)), [{ group: 1, message }]);
  });

  it("encodes the `recheck` flag last, in both appends and rejections", () => {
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
    const golden = "00000013119900018901010102031afffffffe186402f5";
    assertEquals(toHex(encodeFrame([envelope])), golden);
    assertEquals(decodeFrame(unhex(golden)), [envelope]);
  });

  it("encodes the version of a machine as the last item, and decodes it", () => {
    const message = SAMPLES.timeoutNow;
    const envelope = { group: 1, machineVersion: 7, message };
    const golden = "0000000c11990001870a010102030007";
    assertEquals(toHex(encodeFrame([envelope])), golden);
    assertEquals(decodeFrame(unhex(golden)), [envelope]);
  });

  it("encodes the state of a release after its version, and decodes it", () => {
    const message = SAMPLES.timeoutNow;
    const envelope = { group: 1, releaseState: "refused", message } as const;
    const golden = "0000000d11990001880a01010203000101";
    assertEquals(toHex(encodeFrame([envelope])), golden);
    assertEquals(decodeFrame(unhex(golden)), [envelope]);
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
    const start = [1, 2, 3, 4, 5, 6, conf, "token", 9];
    const chunk = [5, new Uint8Array([1]), 0xffff_ffff] as const;
    const frames = [
      encodeControlFrame(FRAME_KIND.snapshotStart, start),
      encodeControlFrame(FRAME_KIND.snapshotWanted, 300_000),
      encodeControlFrame(FRAME_KIND.snapshotChunk, chunk),
      encodeControlFrame(FRAME_KIND.snapshotEnd, [6, 0xffff_ffff]),
      encodeControlFrame(FRAME_KIND.snapshotAck, [true, ""]),
    ];
    assertEquals(frames.map(toHex), [
      "0000001c14890102030405068b810180808080f4808000808065746f6b656e09",
      "00000006181a000493e0",
      "0000000a15830541011affffffff",
      "000000081682061affffffff",
      "000000041782f560",
    ]);
    const bodies = frames.map((frame) => frame.subarray(FRAME_HEADER_BYTES));
    const [first = NONE, second = NONE, third = NONE] = bodies;
    const { meta, ...rest } = decodeControl(first, parseSnapshotStart);
    assertEquals([meta.index, meta.term, meta.conf.voters], [5, 6, [1]]);
    const route = { group: 1, from: 2, to: 3, term: 4 };
    assertEquals(rest, { ...route, token: "token", bytes: 9 });
    assertEquals(decodeControl(second, parseSnapshotWanted), 300_000);
    assertEquals(decodeControl(third, parseSnapshotChunk), chunk);
  });

  it("encodes an accept as the golden bytes, and decodes them", () => {
    const accept = {
      version: 1,
      clientAddress: null,
      storageId: "0f",
    };
    const frame = encodeControlFrame(FRAME_KIND.accept, acceptToArray(accept));
    assertEquals(
      toHex(frame),
      "000000070283" + "01f6623066",
    );
    const body = frame.subarray(FRAME_HEADER_BYTES);
    assertEquals(decodeControl(body, parseAccept), accept);
  });

  it("encodes an address query as purpose 2, and decodes the golden response", () => {
    assertEquals(helloToArray({ ...HELLO, purpose: "address" })[7], 2);
    const frame = encodeControlFrame(FRAME_KIND.address, ["a:1"]);
    assertEquals(toHex(frame), "0000000607" + "8163613a31");
    const body = frame.subarray(FRAME_HEADER_BYTES);
    assertEquals(decodeControl(body, parseOwnAddress), "a:1");
  });

  it("ignores extra items that later versions add to hello and accept frames", () => {
    const longer = [...helloToArray(HELLO), "new", [1]];
    assertEquals(decodeControl(encodeCbor(longer), parseHello), HELLO);
    assertEquals(
      decodeControl(encodeCbor([1, null, "0f", "new"]), parseAccept),
      { version: 1, clientAddress: null, storageId: "0f" },
    );
  });
});
