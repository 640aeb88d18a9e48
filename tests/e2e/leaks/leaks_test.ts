/** Tests that a stopped member leaves no timer, socket or file open. */
import { assertEquals } from "@std/assert";
import { once } from "node:events";
import { realpathSync } from "node:fs";
import { connect, createServer, type Socket } from "node:net";
import { after, describe, it } from "node:test";
import { bundleOf } from "../../../tools/programs.ts";
import { parseAddress } from "../../../transports/link/channel.ts";
import { freeAddress, freePorts } from "../../support/ports.ts";
import { requires } from "../../support/requires.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import {
  commandFor,
  type Runtime,
  RUNTIMES,
} from "../../support/e2e/runtimes.ts";
import type { Leak } from "./detector.ts";
import { CONTROLS, type PeerRequest, SCENARIOS } from "./scenarios.ts";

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
  readonly child: TestProcess;
  readonly #lines: string[] = [];
  readonly #worker = bundleOf("tests/support/workers/journal_worker.ts");

  constructor(runtime: Runtime) {
    const file = bundleOf("tests/e2e/leaks/program.ts");
    this.child = new TestProcess(commandFor(runtime, file));
    this.child.onLine("out", (line) => this.#lines.push(line));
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
      this.child.write(`${JSON.stringify({ name, setup })}\n`);
      for (;;) {
        const { leaks, request } = JSON.parse(await this.#readLine());
        if (request === undefined) return leaks;
        await peer.handle(request);
        this.child.write("done\n");
      }
    } catch (error) {
      this.child.send("SIGKILL");
      throw error;
    } finally {
      peer.close();
    }
  }

  #readLine(): Promise<string> {
    return until(async () => {
      if (this.child.isRunning) return this.#lines.shift();
      const { err } = await this.child.ended;
      throw new Error(`The program has exited early: ${err}`);
    }, { what: "finish the scenario" });
  }
}

const options = requires("linux");

for (const runtime of RUNTIMES) {
  describe(`A process on ${runtime}`, () => {
    // The scenarios share a process, because loading costs more than they do.
    let shared: Program | undefined;
    const program = () => shared ??= new Program(runtime);
    after(() => shared?.child.signal("SIGKILL"));

    for (const name of Object.keys(SCENARIOS)) {
      it(`leaks nothing: ${name}`, options, async () => {
        assertEquals(await program().run(name), []);
      });
    }

    for (const kind of Object.keys(CONTROLS)) {
      it(
        `fails the check if it leaks a ${kind}`,
        options,
        async () => {
          const leaks = await program().run(kind);
          assertEquals(leaks.map((leak) => leak.kind), [kind]);
        },
      );
    }

    it("exits by itself afterwards", options, async () => {
      const { child } = program();
      child.closeStdin();
      const { code, err } = await child.end();
      assertEquals(code, 0, err);
    });
  });
}
