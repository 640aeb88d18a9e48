import { Buffer } from "node:buffer";
import { once } from "node:events";
import { connect, createServer, type Server, type Socket } from "node:net";
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { withSharedReads } from "../../../../examples/kv/http/shared_reads.ts";

/** Starts a server and returns its port. */
async function listen(server: Server): Promise<number> {
  await once(server.listen(0, "127.0.0.1"), "listening");
  const address = server.address();
  assert(address !== null && typeof address === "object");
  return address.port;
}

/** Runs `test` with a server that passes each connection to `serve`. */
async function withServer(
  serve: (socket: Socket) => void,
  test: (port: number) => Promise<void>,
): Promise<void> {
  const options = { allowHalfOpen: true, pauseOnConnect: true };
  const server = createServer(options, (one) => serve(withSharedReads(one)));
  try {
    await test(await listen(server));
  } finally {
    server.close();
  }
}

/** Sends bytes, closes the sending side, and returns the whole response. */
async function exchange(port: number, bytes: Uint8Array): Promise<Buffer> {
  const socket = connect({ host: "127.0.0.1", port, allowHalfOpen: true });
  const parts: Buffer[] = [];
  socket.on("data", (part: Buffer) => parts.push(part));
  socket.end(bytes);
  await once(socket, "close");
  return Buffer.concat(parts);
}

/** Returns bytes that differ for each client and each position. */
function bytesOf(client: number, length: number): Uint8Array {
  return Uint8Array.from({ length }, (_, at) => client + at % 251);
}

/**
 * Sends different bytes from each client, and expects the server to echo them.
 */
async function assertEchoes(port: number): Promise<void> {
  const sent = [1, 100, 5_000, 70_000, 1 << 20].map((length, client) =>
    bytesOf(client, length)
  );
  const received = await Promise.all(sent.map((one) => exchange(port, one)));
  assertEquals(
    received.map((bytes, client) => bytes.equals(sent[client] ?? Buffer.of())),
    sent.map(() => true),
  );
}

describe("withSharedReads()", () => {
  it("moves the connection and releases the accepted socket", async () => {
    const options = { allowHalfOpen: true, pauseOnConnect: true };
    let accepted: Socket | undefined;
    let isMoved = false;
    let closed: Promise<unknown> | undefined;
    const server = createServer(options, (socket) => {
      accepted = socket;
      const used = withSharedReads(socket);
      isMoved = used !== socket;
      closed = once(used, "close");
      used.on("end", () => used.end()).resume();
    });
    await exchange(await listen(server), bytesOf(1, 1));
    server.close();
    await closed;
    assert(accepted?.destroyed);
    assertEquals(isMoved, !("Bun" in globalThis));
  });

  it("does not change a chunk when later data arrives", async () => {
    await withServer((socket) => {
      const parts: Buffer[] = [];
      socket.on("data", (part: Buffer) => parts.push(part));
      socket.on("end", () => socket.end(Buffer.concat(parts)));
    }, assertEchoes);
  });

  it("keeps the order of the bytes if the reader pauses and puts bytes back", async () => {
    await withServer((socket) => {
      socket.on("data", (part: Buffer) => {
        socket.pause();
        const half = Math.max(Math.min(part.length, 4_096), part.length >> 1);
        if (half < part.length) socket.unshift(part.subarray(half));
        socket.write(part.subarray(0, half), () => socket.resume());
      });
      socket.on("end", () => socket.end());
    }, assertEchoes);
  });
});
