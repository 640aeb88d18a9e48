import { assertEquals, assertMatch } from "@std/assert";
import { spawnSync } from "node:child_process";
import { closeSync, constants, openSync, readSync, writeSync } from "node:fs";
import { connect } from "node:net";
import { join } from "node:path";
import { describe, it } from "node:test";
import { LineWriter } from "../../../examples/kv/util/process_io.ts";
import { ServerProcess } from "./server_process.ts";
import { freePorts } from "../../support/ports.ts";
import { sleep, until } from "../../support/waiting.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

/** A reader that reads nothing until `takeAll` is called. */
class SlowReader {
  text = "";
  #takes: (() => void)[] = [];

  readonly write = (bytes: Uint8Array): Promise<void> =>
    new Promise((resolve) => {
      this.#takes.push(() => {
        this.text += new TextDecoder().decode(bytes);
        resolve();
      });
    });

  /** Reads everything until the writer is done. */
  async takeAll(writer: LineWriter): Promise<void> {
    let isDone = false;
    const done = writer.written().then(() => isDone = true);
    while (!isDone) {
      for (const take of this.#takes.splice(0)) take();
      await Promise.resolve();
    }
    await done;
  }
}

describe("LineWriter", () => {
  it("keeps the order of the lines", async () => {
    const reader = new SlowReader();
    const writer = new LineWriter(reader.write, 100);
    for (const line of ["a", "b", "c"]) writer.line(line);
    await reader.takeAll(writer);
    writer.line("d");
    await reader.takeAll(writer);
    assertEquals(reader.text, "a\nb\nc\nd\n");
    assertEquals(writer.dropped, 0);
  });

  it("drops lines if the reader is too slow, and reports their number later", async () => {
    const reader = new SlowReader();
    const writer = new LineWriter(reader.write, 10);
    // The first line is being written, the next two lines wait, and the last
    // two do not fit.
    for (const line of ["first", "second", "3rd", "4th", "5th"]) {
      writer.line(line);
    }
    assertEquals(writer.dropped, 2);
    await reader.takeAll(writer);
    assertEquals(
      reader.text,
      "first\nsecond\n3rd\ndropped 2 log lines: standard error was not read in time\n",
    );
    writer.line("again");
    await reader.takeAll(writer);
    assertMatch(reader.text, /in time\nagain\n$/);
    assertEquals(writer.dropped, 2);
  });

  it("counts lines that fail because the reader has closed the pipe", async () => {
    const writer = new LineWriter(() => Promise.reject(new Error("gone")), 10);
    writer.line("a");
    writer.line("b");
    await writer.written();
    assertEquals(writer.dropped, 2);
  });
});

/** Creates a named pipe that is already full, so that writers wait. */
function openFullPipe(path: string): number {
  assertEquals(spawnSync("mkfifo", [path]).status, 0);
  const pipe = openSync(path, constants.O_RDWR | constants.O_NONBLOCK);
  for (const size of [4096, 1]) {
    try {
      for (;;) writeSync(pipe, new Uint8Array(size).fill(10));
    } catch {
      // EAGAIN: there is no room for a chunk of this size.
    }
  }
  return pipe;
}

/** Reads from a pipe until the pattern matches. */
async function readUntil(pipe: number, pattern: RegExp): Promise<void> {
  const buffer = new Uint8Array(1 << 16);
  for (let text = ""; !pattern.test(text);) {
    try {
      const count = readSync(pipe, buffer, 0, buffer.length, null);
      text += new TextDecoder().decode(buffer.subarray(0, count));
    } catch {
      // EAGAIN: the pipe is empty.
      await sleep(10);
    }
  }
}

/**
 * Sends invalid data, so that the member logs an error. Does not wait for the
 * log line. Each call must cause another error, because the member logs a
 * repeated error only once a minute.
 */
function causeLine(raftPort: number, data: string): Promise<void> {
  return new Promise((resolve) => {
    const socket = connect(raftPort, "127.0.0.1", () => {
      socket.write(data, () => resolve());
    });
    socket.on("error", () => {});
    socket.resume();
  });
}

describe("a member whose standard error is a full pipe", () => {
  it("keeps serving, writes the log lines later and counts dropped ones", async () => {
    const directory = temporaryDirectory();
    const log = join(directory, "log");
    const pipe = openFullPipe(log);
    const [http = 0, raft = 0] = await freePorts(2);
    const server = new ServerProcess(
      [
        "serve",
        ...["--id", "1", "--members", `1=127.0.0.1:${raft}`],
        ...["--http", `127.0.0.1:${http}`, "--data", join(directory, "data")],
      ],
      { LOG: log },
      `exec "$@" 2>"$LOG"`,
    );
    let isOpen = true;
    try {
      await server.line(/^ready/);
      const call = async (path: string, init: RequestInit = {}) => {
        const signal = AbortSignal.timeout(20_000);
        const url = `http://127.0.0.1:${http}${path}`;
        return await (await fetch(url, { ...init, signal })).text();
      };
      await causeLine(raft, "GET / HTTP/1.1\r\n\r\n");
      assertEquals(await call("/healthz"), `{"alive":true}`);
      assertEquals(
        await call("/kv/a", { method: "PUT", body: "x" }),
        `{"revision":1}`,
      );
      await readUntil(pipe, /member 1: refused 127\.0\.0\.1/);
      closeSync(pipe);
      isOpen = false;
      // A frame without content.
      await causeLine(raft, "\0\0\0\x01\x01");
      const lost = /^balsa_kv_log_lines_dropped_total ([1-9]\d*)$/m;
      await until(async () => lost.test(await call("/metrics")));
      assertEquals((await server.signal("SIGTERM")).code, 0);
    } finally {
      await server.signal("SIGKILL");
      if (isOpen) closeSync(pipe);
    }
  });
});
