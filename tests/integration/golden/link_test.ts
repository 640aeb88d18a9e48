/**
 * A host on `createTransport` talks to a peer that has only the bytes of 0.1.0.
 * The tests of the codec freeze each kind of frame, and this one their sequence.
 */
import { it } from "node:test";
import { assertEquals } from "@std/assert";
import { RaftHost } from "@balsa/raft";
import { MemoryStorage } from "@balsa/raft/testing";
import {
  type ByteChannel,
  createTransport,
  type ListenEvents,
} from "@balsa/raft/transports/link";
import { encodeRawFrame } from "../../../src/codec/wire.ts";
import { until } from "../../support/waiting.ts";

/** Delivers `input`, and records what the host writes. */
class Script implements ByteChannel {
  readonly remote = "peer";
  written = "";
  readonly #input: Uint8Array[];
  readonly #ended = Promise.withResolvers<null>();

  constructor(...input: string[]) {
    this.#input = input.map((hex) => Uint8Array.fromHex(hex));
  }

  async read(): Promise<Uint8Array | null> {
    return this.#input.shift() ?? await this.#ended.promise;
  }

  write(bytes: Uint8Array): Promise<void> {
    this.written += bytes.toHex();
    return Promise.resolve();
  }

  end(): Promise<void> {
    return Promise.resolve(this.destroy());
  }

  destroy(): void {
    this.#ended.resolve(null);
  }
}

const [HELLO, ACCEPT, MESSAGES, PING, PONG] = [0x01, 0x02, 0x11, 0x12, 0x13];

function frame(kind: number, body: unknown): string {
  return encodeRawFrame(kind, body).toHex();
}

function hello(from: string, to: string, storageId: string): string {
  const items = ["balsa", [1, 1], "golden", from, null, to, "messages"];
  return frame(HELLO, [...items, storageId]);
}

function hostMessage(kind: string, json: string): string {
  const message = [17, [0, 0, 0, kind, 9, new TextEncoder().encode(json)]];
  const absent = [undefined, undefined, undefined];
  return frame(MESSAGES, [[Number.MAX_SAFE_INTEGER, ...absent, message]]);
}

it("responds over createTransport to the handshake, a ping and a request of 0.1.0", async () => {
  const inbound = new Script(
    hello("b:1", "a:1", "0f"),
    frame(PING, 2),
    hostMessage("request", '["balsa.probe",1]'),
  );
  const outbound = new Script(frame(ACCEPT, [1, null, "0f"]));
  const unused = [outbound];
  const listening = Promise.withResolvers<ListenEvents>();
  const transport = createTransport(
    {
      dial: () => Promise.resolve(unused.pop() ?? new Script()),
      listen(_, events) {
        listening.resolve(events);
        return Promise.resolve({ close: () => Promise.resolve() });
      },
    },
    { insecure: true, protocol: { min: 1, max: 1 } },
  );
  const storage = new MemoryStorage();
  const { storageId } = await storage.open({ deployment: "golden" });
  await storage.close();
  await using _host = await RaftHost.start({
    deployment: "golden",
    address: "a:1",
    storage,
    transport,
    log: false,
  });
  (await listening.promise).accept(inbound);

  const response = hostMessage("response", '{"type":"absent"}');
  await until(() => outbound.written.includes(response));
  const greeting = hello("a:1", "b:1", storageId);
  assertEquals(outbound.written.slice(0, greeting.length), greeting);
  assertEquals(
    inbound.written,
    frame(ACCEPT, [1, null, storageId]) + frame(PONG, 2),
  );
});
