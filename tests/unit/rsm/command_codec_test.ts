import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertStringIncludes,
  assertThrows,
} from "@std/assert";
import * as z from "zod";
import { encodeCbor } from "../../../src/codec/cbor.ts";
import { setInternals } from "../../../src/contracts/machine_internals.ts";
import { RaftError } from "../../../src/contracts/errors.ts";
import { CommandCodec, isForwardable } from "../../../src/rsm/command_codec.ts";
import {
  type ControlEntry,
  encodeControlEntry,
} from "../../../src/rsm/control_entries.ts";
import { limitsToArray, parseLimits } from "../../../src/rsm/limits.ts";
import { refOf } from "../../support/rsm/runner_support.ts";
import { assertMentions } from "../../support/messages.ts";

interface Append {
  readonly text: string;
  readonly bytes: Uint8Array;
}

const schema = z.strictObject({
  text: z.string().min(1),
  bytes: z.instanceof(Uint8Array),
});

const codec = new CommandCodec<Append>({ command: schema });

const command: Append = { text: "a", bytes: new Uint8Array([1, 2]) };

function assertRefused(run: () => unknown): RaftError {
  const error = assertThrows(run, RaftError);
  assertEquals(error.code, "invalidCommand");
  assertEquals(error.outcome, "notAppended");
  return error;
}

describe("the entry of an executed request", () => {
  it("has the exact bytes of [session, digest, [effect]]", () => {
    const effect = "a2" + "6474657874" + "6161" + "656279746573" + "420102";
    assertEquals(
      codec.encodeExecuted({ session: undefined, digest: 7 }, [command])
        .toHex(),
      "83" + "f6" + "07" + "81" + effect,
    );
    assertEquals(
      codec.encodeExecuted({ session: refOf("c/2"), digest: 7 }, []).toHex(),
      "83" + "84" + "6163" + "00" + "02" + "f6" + "07" + "80",
    );
  });

  it("is not accepted from another member, because only a leader writes it", () => {
    const entries = [
      codec.encode(command),
      codec.encodeExecuted({ session: undefined, digest: 7 }, [command]),
      encodeControlEntry({ type: "deferred" }),
      encodeControlEntry({
        type: "leaderRefused",
        code: "tooLarge",
        message: "m",
      }),
    ];
    assertEquals(
      entries.map((data) => isForwardable(data, 2)),
      [true, false, false, false],
    );
  });
});

describe("CommandCodec.encode()", () => {
  it("writes the exact bytes of [command]", () => {
    assertEquals(
      codec.encode(command).toHex(),
      "81" + "a2" + "6474657874" + "6161" + "656279746573" + "420102",
    );
  });

  it("writes the exact bytes of [client, nonce, sequence, afterIndex, command]", () => {
    const bytes = "a2" + "6474657874" + "6161" + "656279746573" + "420102";
    assertEquals(
      codec.encode(command, refOf("c/258")).toHex(),
      "85" + "6163" + "00" + "190102" + "f6" + bytes,
    );
    assertEquals(
      codec.encode(command, { ...refOf("c/0/9"), nonce: 7 }).toHex(),
      "85" + "6163" + "07" + "00" + "09" + bytes,
    );
  });

  it("encodes control entries as the golden bytes, and decodes them", () => {
    const limits = parseLimits({
      maxClients: 1,
      maxResultBytes: 258,
    });
    const result = new Uint8Array([1]);
    const controls: [ControlEntry, string][] = [
      [
        { type: "limits", limits },
        "8201" + "85" + "010a1904001a00040000" + "190102",
      ],
      [
        { type: "result", session: refOf("c/3"), result },
        "8202" + "82" + "84" + "6163" + "00" + "03" + "f6" + "4101",
      ],
      [{ type: "skip", count: 10 ** 12 }, "8203" + "1b000000e8d4a51000"],
      [{ type: "check" }, "8204f6"],
      [
        {
          type: "checksum",
          index: 9,
          member: 2,
          checksum: 0xffff_ffff,
          copiedFrom: [],
        },
        "8205" + "83" + "09" + "02" + "1affffffff",
      ],
      [
        {
          type: "checksum",
          index: 9,
          member: 2,
          checksum: 7,
          copiedFrom: [1, 3],
        },
        "8205" + "85" + "09" + "02" + "07" + "01" + "03",
      ],
      [{ type: "clear", client: "c" }, "8206" + "6163"],
      [{ type: "deferred" }, "8207" + "f6"],
      [{ type: "fence", fence: "move" }, "8209" + "646d6f7665"],
      [{ type: "skip", count: 1, dropsTimers: true }, "8203" + "8201f5"],
      [{ type: "purge" }, "820b" + "f6"],
      [{ type: "forget", through: 5 }, "820c" + "05"],
      [{ type: "name", name: "a" }, "820d" + "6161"],
      [
        { type: "leaderRefused", code: "tooLarge", message: "m" },
        "8208" + "82" + "68746f6f4c61726765" + "616d",
      ],
      [{ type: "version", version: 2 }, "820a" + "02"],
    ];
    for (const [control, golden] of controls) {
      const data = encodeControlEntry(control);
      assertEquals(data.toHex(), golden);
      assertEquals(codec.decode(data), { control });
    }
  });

  it("never changes the default limits, on which all members must agree", () => {
    assertEquals(limitsToArray(parseLimits({})), [
      10_000,
      100_000,
      1_024,
      262_144,
      67_108_864,
    ]);
  });

  it("never changes the bytes that it has returned", () => {
    const encoded: Uint8Array[] = [];
    const wanted: string[] = [];
    for (let count = 0; count < 2_000; count++) {
      // Short entries share a buffer. Each of the longest ones has its own.
      const bytes = new Uint8Array(count % 100 === 0 ? 10_000 : count % 90);
      const data = codec.encode({ text: `${count}`, bytes });
      encoded.push(data);
      wanted.push(data.toHex());
    }
    assertEquals(encoded.map((bytes) => bytes.toHex()), wanted);
  });

  it("keeps at most 64 KiB in memory for a short entry", () => {
    codec.encode({ text: "large", bytes: new Uint8Array(4_000_000) });
    for (let count = 0; count < 500; count++) {
      const { buffer, length } = codec.encode(command);
      assert(length < 100 && buffer.byteLength <= 64 * 1024);
    }
  });

  it("allocates little memory for the first command, and few slabs for many commands", () => {
    for (const count of [1, 10, 100, 10_000]) {
      const fresh = new CommandCodec<Append>({ command: schema });
      const slabs = new Set<ArrayBufferLike>();
      let used = 0;
      for (let i = 0; i < count; i++) {
        const data = fresh.encode(command);
        slabs.add(data.buffer);
        used += data.length;
      }
      let held = 0;
      for (const { byteLength } of slabs) held += byteLength;
      assert(held <= 3 * used + 256, `${held} bytes for ${used}`);
      assert(slabs.size <= 20 + used / 4096, `${slabs.size} slabs`);
    }
  });

  it("reports the schema's error with the outcome notAppended", () => {
    const error = assertRefused(() => codec.encode({ ...command, text: "" }));
    assertStringIncludes(error.message, "Cannot propose a command: text: ");
    assert(error.cause instanceof z.core.$ZodError);
  });

  it("reports the errors of any schema", () => {
    const picky = new CommandCodec<string>({
      command: {
        parse(): string {
          throw new Error("not on Sundays");
        },
      },
    });
    const error = assertRefused(() => picky.encode("x"));
    assertMentions(error.message, "propose", "not on Sundays");
  });

  it("refuses values that CBOR cannot represent", () => {
    const loose = new CommandCodec<unknown>({
      command: { parse: (input) => input },
    });
    assertRefused(() => loose.encode(() => 1));
    assertRefused(() => loose.encode({ nested: [Symbol("s")] }));
    const cyclic: unknown[] = [];
    cyclic.push(cyclic);
    assertRefused(() => loose.encode(cyclic));
    assertEquals(loose.encode(1).toHex(), "8101");
  });

  it("accepts only client ids of 1 to 128 printable ASCII characters", () => {
    for (const client of ["a", "~ !", "x".repeat(128)]) {
      codec.encode(command, { ...refOf("c/0"), client });
    }
    for (
      const client of ["", "x".repeat(129), "a\n", "\u0000", "é", "\u007f"]
    ) {
      assertRefused(() => codec.encode(command, { ...refOf("c/0"), client }));
    }
  });

  it("accepts only safe integers ≥ 0 as sequence numbers and indexes", () => {
    for (const sequence of [0, 1, 2 ** 32, Number.MAX_SAFE_INTEGER]) {
      const session = refOf(`c/${sequence}/${sequence}`);
      const data = codec.encode(command, session);
      assertEquals(codec.decode(data).session, session);
    }
    for (const sequence of [-1, 0.5, NaN, Infinity, 2 ** 53]) {
      assertRefused(() => codec.encode(command, refOf(`c/${sequence}`)));
      assertRefused(() => codec.encode(command, refOf(`c/0/${sequence}`)));
    }
  });
});

describe("CommandCodec.decode()", () => {
  it("is the inverse of encode()", () => {
    assertEquals(codec.decode(codec.encode(command)), {
      session: undefined,
      command,
    });
    const session = { ...refOf("client-7/12/5"), nonce: 3 };
    assertEquals(codec.decode(codec.encode(command, session)), {
      session,
      command,
    });
  });

  it("returns bytes that share no memory with the entry (H121)", () => {
    const data = codec.encode(command);
    const before = data.toHex();
    const decoded = codec.decode(data).command as Append;
    data.fill(0xaa);
    assertEquals(decoded, command);
    codec.encode(command).fill(0); // Neighbours in the slab.
    assertEquals(decoded, command);
    const again = codec.encode(command);
    (codec.decode(again).command as Append).bytes.fill(9);
    assertEquals(again.toHex(), before);
  });

  it("returns plain byte arrays, whatever type the log contains (H127)", () => {
    const encoded = codec.encode(command);
    for (const isSharing of [false, true]) {
      const codec = new CommandCodec(
        setInternals({ command: schema }, { copiesBytes: isSharing }),
      );
      for (const data of [encoded, Buffer.from(encoded)]) {
        const { bytes } = codec.decode(data).command as Append;
        assertEquals(Object.getPrototypeOf(bytes), Uint8Array.prototype);
        assertEquals(bytes, command.bytes);
      }
    }
  });

  it("refuses a field that a later release has added to a nested array", () => {
    const session = ["c", 0, 0, null];
    const forms = (session: unknown[], effects: unknown[]) => [
      [session, 0, effects],
      [2, [session, new Uint8Array(), ...effects]],
    ];
    for (const form of forms(session, [])) codec.decode(encodeCbor(form));
    const later = [...forms([...session, 1], []), ...forms(session, [1, 1])];
    for (const form of later) {
      const decode = () => codec.decode(encodeCbor(form));
      assertEquals(assertThrows(decode, RaftError).code, "unsupportedFormat");
    }
  });

  it("rejects malformed entries", () => {
    const forms: unknown[] = [
      command,
      7,
      null,
      [],
      [1, 2],
      [1, 2, 3, 4],
      ["c", 0, 0, null, command, 5],
      [1, [1, 0, 1, 1]],
      [1, [0, 0, 0, 0, 0]],
      [2, [["c", 0, 0, null], "no bytes"]],
      [3, []],
      [7, [2]],
      [8, [9, [1, -1]]],
      [9, [9, 0, [["a"]]]],
      [9, [9, 0, [[1, 1]]]],
      ["", 0, 0, null, command],
      [7, 0, 0, null, command],
      ["c", -1, 0, 0, command],
      ["c", 1, 0, null, command],
      ["c", 0, -1, null, command],
      ["c", 0, 0.5, null, command],
      ["c", 0, "0", null, command],
      ["c", 0, 0, -1, command],
    ];
    for (const form of forms) {
      assertThrows(() => codec.decode(encodeCbor(form)), Error);
    }
    const data = codec.encode(command);
    for (let length = 0; length < data.length; length++) {
      assertThrows(() => codec.decode(data.subarray(0, length)), Error);
    }
    assertThrows(() => codec.decode(new Uint8Array([...data, 0])), Error);
  });
});
