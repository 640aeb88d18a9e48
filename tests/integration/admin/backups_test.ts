/**
 * Tests backups whose clients stop reading. The server must release the state
 * of such a backup, and must limit the number of backups.
 *
 * @module
 */
import { connect } from "node:net";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import type { GroupBackup } from "@balsa/raft";
import { EMPTY_CONF } from "../../../src/core/types.ts";
import { Backups, MAX_BACKUPS } from "../../../src/admin/backups/backups.ts";
import { listen } from "../../support/admin/listener/servers.ts";
import { HttpError } from "../../../src/admin/http_error.ts";

const MANIFEST = {
  deployment: "orders",
  group: 1,
  index: 5,
  term: 2,
  conf: EMPTY_CONF,
  takenAtMs: 0,
};

/** A group with backups of ten bytes. It counts the released backups. */
class Group {
  releaseCount = 0;
  readonly released: Promise<void>;
  #tell: () => void = () => {};
  readonly #failAt: number;

  constructor(failAt = Infinity) {
    this.#failAt = failAt;
    this.released = new Promise((resolve) => {
      this.#tell = resolve;
    });
  }

  backup(): Promise<GroupBackup> {
    const failAt = this.#failAt;
    return Promise.resolve({
      manifest: MANIFEST,
      async *chunks() {
        for (let i = 0; i < 10; i++) {
          await Promise.resolve();
          if (i === failAt) throw new Error("The machine failed");
          yield new Uint8Array([i]);
        }
      },
      release: () => {
        this.releaseCount++;
        this.#tell();
      },
    });
  }
}

async function begin(
  group: Group,
  stallMs?: number,
): Promise<{
  readonly backups: Backups;
  readonly body: ReadableStream<Uint8Array>;
}> {
  const backups = new Backups(stallMs);
  const { body } = await backups.respond(group, {}, () => true);
  if (body === null) throw new Error("There is no body");
  return { backups, body };
}

describe("Backups", () => {
  it("releases the captured state at the end of a backup", async () => {
    const group = new Group();
    const { backups, body } = await begin(group);
    const bytes = new Uint8Array(await new Response(body).arrayBuffer());
    assertEquals([...bytes], [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]);
    assertEquals([group.releaseCount, backups.count], [1, 0]);
  });

  it("releases the captured state if the client leaves before the first byte", async () => {
    const group = new Group();
    const { backups, body } = await begin(group);
    await body.cancel();
    assertEquals([group.releaseCount, backups.count], [1, 0]);
  });

  it("leaves no timer if the server cancels the stream while it takes a chunk", async () => {
    const { prototype } = ReadableStreamDefaultController;
    const { enqueue } = prototype;
    const { clearTimeout, setTimeout } = globalThis;
    const reader = (await begin(new Group())).body.getReader();
    let hasTimer = true;
    prototype.enqueue = function (chunk) {
      enqueue.call(this, chunk);
      void reader.cancel();
    };
    Object.assign(globalThis, {
      setTimeout: () => void (hasTimer = true),
      clearTimeout(timer: never) {
        hasTimer = false;
        clearTimeout(timer);
      },
    });
    try {
      await reader.read();
    } finally {
      prototype.enqueue = enqueue;
      Object.assign(globalThis, { clearTimeout, setTimeout });
    }
    assertEquals(hasTimer, false);
  });

  it("releases the captured state if the client stops reading", async () => {
    for (const taken of [0, 3]) {
      const group = new Group();
      const { backups, body } = await begin(group, 20);
      const reader = body.getReader();
      for (let i = 0; i < taken; i++) await reader.read();
      await group.released;
      await assertRejects(
        () => reader.read(),
        Error,
        "the client read nothing",
      );
      assertEquals([group.releaseCount, backups.count], [1, 0]);
    }
  });

  it("releases the captured state if the state machine fails or the server stops", async () => {
    const failing = await begin(new Group(2));
    await assertRejects(() => new Response(failing.body).arrayBuffer());
    assertEquals(failing.backups.count, 0);
    const group = new Group();
    const { backups, body } = await begin(group);
    backups.close();
    await assertRejects(() => body.getReader().read(), Error, "is stopping");
    assertEquals([group.releaseCount, backups.count], [1, 0]);
  });

  it("refuses a backup while too many are running", async () => {
    const backups = new Backups();
    const group = new Group();
    const responses = await Promise.all(
      Array.from(
        { length: MAX_BACKUPS },
        () => backups.respond(group, {}, () => true),
      ),
    );
    const error = await assertRejects(() =>
      backups.respond(group, {}, () => true)
    );
    assert(error instanceof HttpError);
    assertEquals([error.status, error.code], [503, "overloaded"]);
    await responses[0]?.body?.cancel();
    responses.push(await backups.respond(group, {}, () => true));
    for (const { body } of responses.slice(1)) await body?.cancel();
    const failing = { backup: () => Promise.reject(new Error("no leader")) };
    await assertRejects(() => backups.respond(failing, {}, () => true));
    assertEquals(backups.count, 0);
  });

  it("releases the captured state if a client keeps the connection open, but does not read", async () => {
    let tell = () => {};
    const released = new Promise<void>((resolve) => {
      tell = resolve;
    });
    const backups = new Backups(50);
    const endless = {
      manifest: MANIFEST,
      async *chunks() {
        for (;;) {
          await Promise.resolve();
          yield new Uint8Array(1 << 16);
        }
      },
      release: tell,
    };
    const group = { backup: () => Promise.resolve(endless) };
    const server = await listen(() => backups.respond(group, {}, () => true));
    const socket = connect(server.address.port, "127.0.0.1");
    socket.on("error", () => {});
    const closed = new Promise((resolve) => socket.on("close", resolve));
    socket.pause();
    socket.write("GET /backup HTTP/1.1\r\nhost: member\r\n\r\n");
    await released;
    assertEquals(backups.count, 0);
    socket.destroy();
    await closed;
    await server.close(1_000);
  });
});
