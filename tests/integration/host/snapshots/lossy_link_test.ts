/**
 * Sends a large snapshot over real sockets and disks while the connection
 * breaks repeatedly. The snapshot must arrive, and hardly any byte may be sent
 * twice (H66).
 */
import { connect, createServer, type Server, type Socket } from "node:net";
import { join } from "node:path";
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { WalStorage } from "../../../../storage/wal/mod.ts";
import { TcpTransport } from "../../../../transports/tcp/mod.ts";
import { freeAddress } from "../../../support/ports.ts";
import { lines } from "../../../support/host/world.ts";
import {
  startReal,
  stopAfterBootstrap,
} from "../../../support/host/real_members.ts";
import { until } from "../../../support/waiting.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

const LINE_BYTES = 1 << 20;
const LINES = 24;
/** Bytes after which a connection breaks. */
const BYTES_PER_CONNECTION = 4 << 20;

function portOf(address: string): { host: string; port: number } {
  const [host = "", port = ""] = address.split(":");
  return { host, port: Number(port) };
}

/**
 * Forwards connections to another address, and breaks them after some bytes.
 */
class FlakyProxy {
  readonly #server: Server;
  readonly #sockets = new Set<Socket>();
  cuts = 0;

  constructor(target: string) {
    this.#server = createServer((near) => {
      const far = connect(portOf(target));
      for (const socket of [near, far]) {
        this.#sockets.add(socket);
        socket.on("error", () => {});
        socket.on("close", () => {
          this.#sockets.delete(socket);
          near.destroy();
          far.end();
        });
      }
      far.pipe(near);
      let carried = 0;
      near.on("data", (chunk: Uint8Array) => {
        carried += chunk.length;
        if (!far.write(chunk)) {
          near.pause();
          far.once("drain", () => near.resume());
        }
        if (carried < BYTES_PER_CONNECTION || near.destroyed) return;
        this.cuts++;
        near.destroy();
      });
    });
  }

  open(address: string): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#server.once("error", reject);
      this.#server.listen(portOf(address), () => resolve());
    });
  }

  close(): Promise<void> {
    return new Promise((resolve) => {
      this.#server.close(() => resolve());
      for (const socket of this.#sockets) socket.destroy();
    });
  }
}

/**
 * Returns a storage that passes the size of each received part of a snapshot to
 * `onPart`.
 */
function countingStorage(
  directory: string,
  onPart: (bytes: number) => void,
): WalStorage {
  const storage = new WalStorage({ directory });
  const open = storage.snapshotWriter.bind(storage);
  storage.snapshotWriter = async (...snapshot) => {
    const writer = await open(...snapshot);
    const write = writer.write.bind(writer);
    writer.write = (...part) => {
      onPart(part[0].length);
      return write(...part);
    };
    return writer;
  };
  return storage;
}

describe("a large snapshot over a connection that breaks", () => {
  it("arrives despite a restart of its receiver, and hardly any byte is sent twice", async () => {
    const directory = temporaryDirectory();
    const [first, second, third, behind] = await Promise.all(
      [freeAddress(), freeAddress(), freeAddress(), freeAddress()],
    );
    assert(first && second && third && behind);
    const addresses = [first, second, third];
    const line = new FlakyProxy(behind);
    await line.open(third);
    // A broken connection loses the data in its socket buffers. Their size
    // depends on the speed of the disk, so count only what the member receives.
    let received = 0;
    const start = (id: number, listen?: string) =>
      startReal(id, addresses, {
        storage: countingStorage(join(directory, `${id}`), (bytes) => {
          if (id === 3) received += bytes;
        }),
        transport: new TcpTransport({ listen }),
      });
    const members = [await start(1), await start(2)];
    try {
      const [one, two] = members;
      assert(one !== undefined && two !== undefined);
      await stopAfterBootstrap(await start(3, behind), one);
      const written = lines("a", LINES, LINE_BYTES);
      let last = 0;
      for (const each of written) {
        ({ index: last } = await one.group.propose(each));
      }
      // Either member can send the snapshot, because a slow disk can cause an
      // election, so both snapshots must contain all lines.
      await until(() => two.group.status().appliedIndex >= last);
      await Promise.all([one.group.snapshot(), two.group.snapshot()]);
      const { term } = one.group.status();
      const before = await start(3, behind);
      members.push(before);
      await until(() => line.cuts >= 2);
      await before.host.stop();
      const after = await start(3, behind);
      members.push(after);
      const { group } = after;
      await until(() => group.status().snapshotIndex > 0);
      assertEquals(
        (await group.read(null, { consistency: "stale" })).slice(0, LINES),
        written,
      );
      // Each new leader sends a different snapshot, so the transfer starts
      // again at the first byte.
      const leaders = group.status().term - term + 1;
      const size = leaders * LINES * LINE_BYTES;
      assert(line.cuts >= 4, `the connection broke ${line.cuts} times`);
      assert(received >= LINES * LINE_BYTES);
      assert(received < 1.25 * size, `${received} of ${size} bytes`);
    } finally {
      await Promise.all(members.map(({ host }) => host.stop()));
      await line.close();
    }
  });
});
