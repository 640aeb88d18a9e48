/** Tests how hosts of different releases agree on a protocol version (H06). */
import { readFileSync } from "node:fs";
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import {
  decodeControl,
  FRAME_HEADER_BYTES,
} from "../../../../src/codec/wire.ts";
import {
  MINOR_RELEASE,
  type ProtocolRange,
  protocolVersions,
} from "../../../../src/codec/minor_release.ts";
import { checkHello, refuse } from "../../../../transports/link/handshake.ts";

/** Returns the version that the acceptor chooses, or the code of its refusal. */
function negotiate(
  dialler: ProtocolRange,
  acceptor: ProtocolRange,
): number | string {
  const { frame, refusal } = checkHello(
    {
      protocol: "balsa",
      versions: dialler,
      deployment: "d",
      address: "dialler:1",
      clientAddress: null,
      storageId: null,
      target: "acceptor:1",
      purpose: "messages",
    },
    { deployment: "d", address: "acceptor:1" },
    acceptor,
  );
  if (refusal !== null) return refusal.code;
  return decodeControl("accept", frame.subarray(FRAME_HEADER_BYTES)).version;
}

describe("version negotiation", () => {
  it("chooses the newest version that both hosts support, whichever of them dials", () => {
    const [older, newer] = [{ min: 1, max: 3 }, { min: 2, max: 4 }];
    assertEquals([negotiate(older, newer), negotiate(newer, older)], [3, 3]);
  });

  it("accepts only the same and the adjacent minor releases", () => {
    assertEquals(
      [1, 2, 3, 4, 5].map((release) =>
        negotiate(protocolVersions(release), protocolVersions(3))
      ),
      ["wrongVersion", 2, 3, 3, "wrongVersion"],
    );
  });

  it("has a version for each minor release in the changelog", () => {
    const headings = readFileSync("CHANGELOG.md", "utf8").match(
      /^## \d+\.\d+/gm,
    );
    assertEquals(MINOR_RELEASE, new Set(headings).size);
  });

  it("refuses a host without a common version, whichever of them dials", () => {
    const [older, newer] = [{ min: 1, max: 2 }, { min: 3, max: 4 }];
    assertEquals(
      [negotiate(older, newer), negotiate(newer, older)],
      ["wrongVersion", "wrongVersion"],
    );
  });
});

describe("a refusal", () => {
  it("can be decoded, whatever its message contains", () => {
    const cases = [
      ["\ufeffa\ud800", "a\ufffd"],
      [`${"a".repeat(499)}😀`, `${"a".repeat(499)}\ufffd`],
    ] as const;
    for (const [message, expected] of cases) {
      const { frame } = refuse({ code: "wrongVersion", message });
      const body = frame.subarray(FRAME_HEADER_BYTES);
      assertEquals(decodeControl("refusal", body).message, expected);
    }
  });
});
