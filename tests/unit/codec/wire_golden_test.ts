// @ts-check
/**
 * Golden bytes of the wire format. If a change breaks this test, the format has
 * changed and needs a new protocol version.
 */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { decodeCbor } from "../../../src/codec/cbor.ts";
import type { Control, ControlKind } from "../../../src/codec/wire_control.ts";
import {
  decodeControl,
  decodeFrame,
  encodeControlFrame,
  encodeFrame,
  encodeRawFrame,
  FRAME_HEADER_BYTES,
  FRAME_KIND,
} from "../../../src/codec/wire.ts";
import type { Envelope } from "../../../src/contracts/transport.ts";
import type { Message } from "../../../src/core/message.ts";
import {
  CONF,
  SAMPLES,
} from "../../../src/testing/suites/transport_samples.ts";
import { unhex } from "../../support/rsm/support.ts";

/** Each sample in its own frame, for group 1. */
const GOLDEN: { readonly [T in Message["type"]]: string } = {
  requestVote: "0000001911f7084f5a76ad6d49818501f7f7f7820086010203186402f5",
  requestVoteResponse: "000000171176eaf67853438dbc818501f7f7f7820185010203f4f7",
  requestPreVote: "0000001911890f60028fae4dc8818501f7f7f782028501020319012c02",
  requestPreVoteResponse:
    "0000001b112cc54d9f8a7fa374818501f7f7f7820385010203f58219012a02",
  appendEntries:
    "0000006c115bfac3d8083fc573818501f7f7f78204890102030701068408840201040384020202038450303132333435363738396162636465664301020340582d82646175746f838368616464566f7465720463643a34826672656d6f7665018368726567697374657202623066f7f7",
  appendEntriesResponse:
    "0000002211598f3d07590dcf29818501f7f7f7820588010203f51a000111701a0001116f02f7",
  heartbeat:
    "00000032112180b3221108637e818501f7f7f7820689010203fb41f0000000000000091903e8fb41f00000001000001a800000011864",
  heartbeatResponse:
    "0000002911331ae3dc9233b15b818501f7f7f7820787010203fb433fffffffffffff1903e81901681a8000003c",
  installSnapshot:
    "0000004511f668b813a97787ce818501f7f7f7820884010203831832028c83010203820102810481028103f5810582820163613a31820263623a320781048182016230661affffffff",
  timeoutNow: "0000001511c45a372cd2492754818501f7f7f7820983010203",
  transferLeadership: "00000016114da3265d0a4286ae818501f7f7f7820a8401020303",
  propose:
    "0000002f1132217547942e5802818501f7f7f7820b870102000c0382410740835082646175746f81826672656d6f76650307f4",
  proposeResponse:
    "00000025111eb3aff3961d5d7c818501f7f7f7820c870102000c6c7472616e7366657272696e670000",
  readIndex: "00000017119b9a464ce6d62604818501f7f7f7820d84010200182c",
  readIndexResponse:
    "0000001911212df929308726bf818501f7f7f7820e85010200182c1863",
  removed:
    "0000002411ab3e886eca7be53e818501f7f7f7820f860102006c7265706c616365644469736b07f7",
  quiesce: "00000016117f511a31d1d745b6818501f7f7f78210840102030c",
};

/** Envelopes with the optional parts that the samples omit. */
const VARIANTS: Readonly<Record<string, readonly [Envelope, string]>> = {
  "a bootstrap configuration and `recheck`": [
    {
      group: 1,
      message: {
        ...SAMPLES.appendEntries,
        prevLogIndex: 0,
        prevLogTerm: 0,
        entries: [],
        bootstrapConf: CONF,
        recheck: true,
      },
    },
    "0000004a115633aa0310e08df8818501f7f7f782048901020300000684008080808c83010203820102810481028103f5810582820163613a31820263623a320781048182016230661afffffffff5",
  ],
  "the leader's term starts": [
    {
      group: 1,
      message: {
        ...SAMPLES.heartbeat,
        termStarts: [8, 3, 2, 77],
        sentThrough: 9,
      },
    },
    "0000003911261d49e5f880de83818501f7f7f782068b010203fb41f0000000000000091903e8fb41f00000001000001a80000001186484080302184d09",
  ],
  "`recheck` in a rejection": [
    {
      group: 1,
      message: { ...SAMPLES.appendEntriesResponse, recheck: true },
    },
    "0000002211b7815c2b2b0de22d818501f7f7f7820588010203f51a000111701a0001116f02f5",
  ],
  "the times and the request to quiesce of a quiet leader": [
    {
      group: 1,
      message: {
        type: "appendEntries",
        from: 1,
        to: 2,
        term: 3,
        prevLogIndex: 7,
        prevLogTerm: 3,
        commitIndex: 7,
        entries: [],
        sentAt: 1000,
        echoedTimestamp: 60,
        quiesce: true,
      },
    },
    "0000002711d05b32958a88d460818501f7f7f782048e0102030703078400808080f7f7f7f71903e8183cf5",
  ],
  "the times in the response to a quiet leader": [
    {
      group: 1,
      message: {
        type: "appendEntriesResponse",
        from: 2,
        to: 1,
        term: 3,
        reject: false,
        index: 7,
        hintIndex: 0,
        hintTerm: 0,
        sentAt: 1000,
        timestamp: 60,
      },
    },
    "0000001f112169cd6fb5d8f7ec818501f7f7f782058a020103f4070000f71903e8183c",
  ],
  "the cluster id, version and release state of the sender": [
    {
      group: 1,
      clusterId: 0xffff_fffe,
      machineVersion: 7,
      releaseState: "refused",
      message: SAMPLES.timeoutNow,
    },
    "0000002011d05921b9c73e1dc78185011afffffffe076772656675736564820983010203",
  ],
  "a request between hosts": [
    {
      group: 1,
      message: {
        type: "host",
        from: 0,
        to: 0,
        term: 0,
        kind: "request",
        requestId: 9,
        data: Uint8Array.of(0x31),
      },
    },
    "0000002011aeb624b4eda6d50d818501f7f7f78211860000006772657175657374094131",
  ],
};

const CONTROL: { readonly [K in ControlKind]: readonly [Control<K>, string] } =
  {
    hello: [
      {
        protocol: "balsa",
        versions: { min: 1, max: 2 },
        deployment: "orders",
        address: "a:1",
        clientAddress: null,
        target: "b:2",
        purpose: "messages",
        storageId: "0f",
      },
      "0000002f0157f3178153f7474f886562616c7361820102666f726465727363613a31f663623a32686d65737361676573623066",
    ],
    accept: [
      { version: 1, clientAddress: null, storageId: "0f" },
      "0000000f02874f4ace109df95c8301f6623066",
    ],
    refusal: [
      { code: "wrongTarget", message: "no" },
      "0000001903102f453c4419aca8826b77726f6e67546172676574626e6f",
    ],
    address: [{ address: "a:1" }, "0000000e075e5549860ae6ef5d8163613a31"],
    ping: [2, "0000000a123c0c8ea1ea846bec02"],
    pong: [0, "0000000a13d202ef8da5e46f5800"],
    snapshotStart: [
      {
        group: 1,
        from: 2,
        to: 3,
        term: 4,
        meta: { index: 5, term: 6, conf: CONF },
        token: "token",
        bytes: 9,
      },
      "00000044149e419de731e69f7a87010203048305068c83010203820102810481028103f5810582820163613a31820263623a320781048182016230661affffffff65746f6b656e09",
    ],
    snapshotWanted: [
      { offset: 300_000 },
      "0000000f18b3117a806d844057811a000493e0",
    ],
    snapshotChunk: [{
      offset: 5,
      bytes: Uint8Array.of(1),
    }, "0000000d15feba2d95fca838f482054101"],
    snapshotEnd: [
      { length: 6 },
      "0000000b168a221ec09566bff18106",
    ],
    snapshotAck: [
      { isAccepted: true, reason: "" },
      "0000000c173989625c15da1c9982f560",
    ],
  };

function bodyOf(frame: Uint8Array): Uint8Array {
  return frame.subarray(FRAME_HEADER_BYTES);
}

describe("Wire format", () => {
  for (const [type, golden] of Object.entries(GOLDEN)) {
    const message = Object.values(SAMPLES).find((it) => it.type === type);
    it(`encodes ${type} as the golden bytes, and decodes them`, () => {
      if (message === undefined) {
        throw new Error(`There is no sample of ${type}`);
      }
      assertEquals(encodeFrame([{ group: 1, message }]).toHex(), golden);
      assertEquals(decodeFrame(unhex(golden)), [{ group: 1, message }]);
    });
  }

  for (const [name, [envelope, golden]] of Object.entries(VARIANTS)) {
    it(`encodes ${name} as the golden bytes, and decodes them`, () => {
      assertEquals(encodeFrame([envelope]).toHex(), golden);
      assertEquals(decodeFrame(unhex(golden)), [envelope]);
    });
  }

  for (const kind of Object.keys(CONTROL) as ControlKind[]) {
    it(`encodes a frame of kind ${kind} as the golden bytes, and decodes them`, () => {
      const [content, golden] = CONTROL[kind];
      assertEquals(encodeControlFrame(kind, content).toHex(), golden);
      assertEquals(decodeControl(kind, bodyOf(unhex(golden))), content);
    });
  }

  it("ignores items that later versions append to the frames of a handshake", () => {
    for (const kind of ["hello", "accept", "refusal", "address"] as const) {
      const [content, golden] = CONTROL[kind];
      const items = decodeCbor(bodyOf(unhex(golden))) as unknown[];
      const longer = encodeRawFrame(FRAME_KIND[kind], [...items, "new", [1]]);
      assertEquals(decodeControl(kind, bodyOf(longer)), content);
    }
  });
});
