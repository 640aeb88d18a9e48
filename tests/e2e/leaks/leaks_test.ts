/** Tests that a stopped member leaves no timer, socket or file open. */
import { assert, assertEquals } from "@std/assert";
import { type ChildProcessByStdio, spawn } from "node:child_process";
import { once } from "node:events";
import { realpathSync } from "node:fs";
import { connect, createServer, type Socket } from "node:net";
import process from "node:process";
import { createInterface } from "node:readline";
import type { Readable, Writable } from "node:stream";
import { after, describe, it } from "node:test";
import { bundleOf, findBun } from "../../../tools/programs.ts";
import { parseAddress } from "../../../transports/link/channel.ts";
import { freeAddress, freePorts } from "../../support/ports.ts";
import { requires } from "../../support/requires.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until, withTimeout } from "../../support/waiting.ts";
import type { Leak } from "./detector.ts";
import { CONTROLS, type PeerRequest, SCENARIOS } from "./scenarios.ts";

const RUNTIMES = {
  Deno: () => [process.execPath, "run", "-A"],
  Bun: () => [findBun()],
  Node: () => ["node"],
};

/** Only a program that hangs reaches this limit. */
const LIMIT_MS = 90_000;

/** The far end of connections, which stays open until the leaks are counted. */
class SilentPeer {
  readonly #sockets: Socket[] = [];
  #hasReceived = false;
  readonly #server = createServer({ allowHalfOpen: true }, (socket) => {
    this.#keep(socket).on("data", () => this.#hasReceived = true);
  });

  async listen(): Promise<string> {
    const address = await freeAddress();
    await once(this.#server.listen(parseAddress(address)), "listening");
    return address;
  }

  async handle(request: PeerRequest): Promise<void> {
    if (request.type === "awaitHandshake") {
      await until(() => this.#hasReceived);
      return;
    }
    const socket = this.#keep(
      connect({ ...parseAddress(request.address), allowHalfOpen: true }),
    );
    await once(socket, "connect");
    if (request.text === "") return;
    socket.write(request.text);
    await new Promise((resolve) => {
      for (const event of ["data", "end", "close"]) socket.on(event, resolve);
    });
  }

  close(): void {
    for (const socket of this.#sockets) socket.destroy();
    this.#server.close();
  }

  #keep(socket: Socket): Socket {
    this.#sockets.push(socket);
    return socket.on("error", () => {});
  }
}

/** A process that runs `program.ts`. */
class Program {
  readonly child: ChildProcessByStdio<Writable, Readable, null>;
  readonly #lines: AsyncIterator<string>;
  readonly #worker = bundleOf("tests/workers/journal_worker.ts");

  constructor([command = "", ...args]: readonly string[]) {
    const file = bundleOf("tests/e2e/leaks/program.ts");
    this.child = spawn(command, [...args, file], {
      stdio: ["pipe", "pipe", "inherit"],
    });
    // `run()` reports a program that has ended.
    this.child.stdin.on("error", () => {});
    this.#lines = createInterface({ input: this.child.stdout })
      [Symbol.asyncIterator]();
  }

  async run(name: string): Promise<Leak[]> {
    const peer = new SilentPeer();
    const setup = {
      directory: realpathSync(temporaryDirectory()),
      addresses: (await freePorts(3)).map((port) => `127.0.0.1:${port}`),
      silent: await peer.listen(),
      worker: this.#worker,
    };
    try {
      this.child.stdin.write(`${JSON.stringify({ name, setup })}\n`);
      for (;;) {
        const line = await withTimeout(
          this.#lines.next(),
          LIMIT_MS,
          `finish ${name}`,
        );
        assert(!line.done, "The program has ended early");
        const { leaks, request } = JSON.parse(line.value);
        if (request === undefined) return leaks;
        await peer.handle(request);
        this.child.stdin.write("done\n");
      }
    } catch (error) {
      this.child.kill("SIGKILL");
      throw error;
    } finally {
      peer.close();
    }
  }
}

for (const [runtime, findCommand] of Object.entries(RUNTIMES)) {
  describe(`A process on ${runtime}`, () => {
    // The scenarios share a process, because loading costs more than they do.
    let shared: Program | undefined;
    const program = () => shared ??= new Program(findCommand());
    after(() => void shared?.child.kill("SIGKILL"));

    for (const name of Object.keys(SCENARIOS)) {
      // Node 20 has no `node:sqlite`.
      if (runtime === "Node" && name.includes("SQLite")) continue;
      it(`has nothing open after ${name}`, requires("linux"), async () => {
        assertEquals(await program().run(name), []);
      });
    }

    for (const kind of Object.keys(CONTROLS)) {
      it(
        `fails the check if it leaks a ${kind}`,
        requires("linux"),
        async () => {
          const leaks = await program().run(kind);
          assertEquals(leaks.map((leak) => leak.kind), [kind]);
        },
      );
    }

    it("exits by itself afterwards", requires("linux"), async () => {
      const { child } = program();
      child.stdin.end();
      assertEquals(
        await until(() => child.exitCode ?? child.signalCode ?? undefined),
        0,
      );
    });
  });
}
