/** Tests the Noise protocol against its specification (H130). */
import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertNotEquals,
  assertRejects,
} from "@std/assert";
import { joinBytes } from "../../../../src/util/bytes.ts";
import {
  CipherState,
  HandshakeState,
} from "../../../../transports/link/noise.ts";
import { encrypt } from "../../../support/transports/link/secret_peer.ts";

/**
 * All vectors for this protocol in `vectors.txt` of https://github.com/flynn/noise
 * (BSD-3-Clause), from Debian's golang-github-flynn-noise-dev 1.0.0-2. They
 * share the keys below.
 */
const VECTORS = [{
  prologue: "",
  payloads: [
    "",
    "",
    "79656c6c6f777375626d6172696e65",
    "7375626d6172696e6579656c6c6f77",
  ],
  messages: [
    "358072d6365880d1aeea329adf9121383851ed21a28e3b75e965d0d2cd1662544833316e6c21d899aec6c5f0c6e85e13",
    "64b101b1d0be5a8704bd078f9895001fc03e8e9f9522f188dd128d9846d48466d3ec4419885d86e6d7310fb1d2263afd",
    "6a7b199c69a64cc2ea3c556cf17489fd2ae452d3f3c2a0871cebd327fc31c6",
    "e58d43e0c69d8c15df523586b2c58ca40cb0472b5b3775f1cca807fee28a71",
  ],
}, {
  prologue: "",
  payloads: [
    "746573745f6d73675f30",
    "746573745f6d73675f31",
    "79656c6c6f777375626d6172696e65",
    "7375626d6172696e6579656c6c6f77",
  ],
  messages: [
    "358072d6365880d1aeea329adf9121383851ed21a28e3b75e965d0d2cd166254d2f8054fcaf80f34700607e4422560b0626b1bc69e65290f6437",
    "64b101b1d0be5a8704bd078f9895001fc03e8e9f9522f188dd128d9846d48466e21a3177614fce09f014bde7e996fb8c8300777068e6fd2aa7c4",
    "6a7b199c69a64cc2ea3c556cf17489fd2ae452d3f3c2a0871cebd327fc31c6",
    "e58d43e0c69d8c15df523586b2c58ca40cb0472b5b3775f1cca807fee28a71",
  ],
}, {
  prologue: "6e6f74736563726574",
  payloads: [
    "",
    "",
    "79656c6c6f777375626d6172696e65",
    "7375626d6172696e6579656c6c6f77",
  ],
  messages: [
    "358072d6365880d1aeea329adf9121383851ed21a28e3b75e965d0d2cd16625486959ba2f588031f633a6c0e54a14ae5",
    "64b101b1d0be5a8704bd078f9895001fc03e8e9f9522f188dd128d9846d48466c8783e80be055a8f51e32418393af7cd",
    "6a7b199c69a64cc2ea3c556cf17489fd2ae452d3f3c2a0871cebd327fc31c6",
    "e58d43e0c69d8c15df523586b2c58ca40cb0472b5b3775f1cca807fee28a71",
  ],
}, {
  prologue: "6e6f74736563726574",
  payloads: [
    "746573745f6d73675f30",
    "746573745f6d73675f31",
    "79656c6c6f777375626d6172696e65",
    "7375626d6172696e6579656c6c6f77",
  ],
  messages: [
    "358072d6365880d1aeea329adf9121383851ed21a28e3b75e965d0d2cd166254d2f8054fcaf80f347006e0fc25590a31fd33c4626fe59283ea40",
    "64b101b1d0be5a8704bd078f9895001fc03e8e9f9522f188dd128d9846d48466e21a3177614fce09f014af55e853ed6b88b0e4628e071b23e905",
    "6a7b199c69a64cc2ea3c556cf17489fd2ae452d3f3c2a0871cebd327fc31c6",
    "e58d43e0c69d8c15df523586b2c58ca40cb0472b5b3775f1cca807fee28a71",
  ],
}] as const;
const KEY: Uint8Array = Uint8Array.fromHex(
  "2176657279736563726574766572797365637265747665727973656372657421",
);
const EPHEMERALS = [
  "202122232425262728292a2b2c2d2e2f303132333435363738393a3b3c3d3e3f",
  "4142434445464748494a4b4c4d4e4f505152535455565758595a5b5c5d5e5f60",
].map((hex) => Uint8Array.fromHex(hex));
const NOTHING = new Uint8Array(0);

const start = (prologue = "") =>
  new HandshakeState(KEY, Uint8Array.fromHex(prologue));

describe("HandshakeState", () => {
  for (const [number, { prologue, payloads, messages }] of VECTORS.entries()) {
    it(`matches published vector ${number + 1}`, async () => {
      const sides = [start(prologue), start(prologue)] as const;
      for (const [from, to] of [[0, 1], [1, 0]] as const) {
        const message = await sides[from].write(
          Uint8Array.fromHex(payloads[from]),
          EPHEMERALS[from],
        );
        assertEquals(message.toHex(), messages[from]);
        assert(await sides[to].read(message));
      }
      const ciphers = [sides[0].split(), sides[1].split()] as const;
      for (const [from, to, at] of [[0, 1, 2], [1, 0, 3]] as const) {
        const message = joinBytes(
          await ciphers[from][from].encrypt(Uint8Array.fromHex(payloads[at])),
        );
        assertEquals(message.toHex(), messages[at]);
        assertEquals(
          (await ciphers[to][from].decrypt(message)).toHex(),
          payloads[at],
        );
      }
    });
  }

  it("uses a new ephemeral key each time", async () => {
    assertNotEquals(await start().write(), await start().write());
  });

  it("refuses either message if it is changed or truncated at any byte", async () => {
    for (const step of [0, 1] as const) {
      const message = Uint8Array.fromHex(VECTORS[0].messages[step]);
      for (const [at, byte] of message.entries()) {
        for (
          const bad of [message.with(at, byte ^ 0x80), message.slice(0, at)]
        ) {
          const side = start();
          if (step === 1) await side.write(NOTHING, EPHEMERALS[0]);
          assertEquals(await side.read(bad), false);
        }
      }
    }
  });
});

describe("CipherState", () => {
  it("refuses every prefix of a valid tag", async () => {
    const tag = encrypt(KEY, 0n, NOTHING);
    for (const length of tag.keys()) {
      const decrypt = () => new CipherState(KEY).decrypt(tag.slice(0, length));
      await assertRejects(decrypt, RangeError, "incomplete");
    }
  });

  // On Deno, the size selects the implementation.
  for (const size of [1, 4_090, 32_768]) {
    it(`accepts messages of ${size} bytes only unchanged, in order and once`, async () => {
      const [sender, receiver] = [new CipherState(KEY), new CipherState(KEY)];
      const data = new Uint8Array(size).fill(7);
      const send = () => sender.encrypt(data).then(joinBytes);
      const [first, second] = await Promise.all([send(), send()]);
      assertEquals(second.toHex(), encrypt(KEY, 1n, data).toHex());
      const changed = first.map((byte, at) => at === 0 ? byte ^ 1 : byte);
      for (const bad of [changed, second, first.slice(0, -1)]) {
        await assertRejects(() => receiver.decrypt(bad));
      }
      assertEquals((await receiver.decrypt(first)).toHex(), data.toHex());
      await assertRejects(() => receiver.decrypt(first));
    });
  }

  it("rekeys every 4,096 messages and keeps counting, even if calls overlap", async () => {
    const [sender, receiver] = [new CipherState(KEY), new CipherState(KEY)];
    const data = Uint8Array.of(7);
    const sent = await Promise.all(
      Array.from({ length: 8_193 }, () => sender.encrypt(data)),
    );
    let key = KEY;
    for (const [at, parts] of sent.entries()) {
      const message = joinBytes(parts);
      await receiver.decrypt(message);
      if (at === 0 || at % 4_096 !== 0) continue;
      key = encrypt(key, 2n ** 64n - 1n, new Uint8Array(32)).subarray(0, 32);
      assertEquals(message.toHex(), encrypt(key, BigInt(at), data).toHex());
    }
  });
});
