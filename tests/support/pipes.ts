/** Helpers for a member whose standard error is not read. */
import { spawnSync } from "node:child_process";
import { constants, openSync, readSync, writeSync } from "node:fs";
import { connect } from "node:net";
import { assertEquals } from "@std/assert";
import { sleep } from "./waiting.ts";

/** Creates a named pipe that is already full, so that writers wait. */
export function openFullPipe(path: string): number {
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
export async function readUntil(pipe: number, pattern: RegExp): Promise<void> {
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
export function causeLine(raftPort: number, data: string): Promise<void> {
  return new Promise((resolve) => {
    const socket = connect(raftPort, "127.0.0.1", () => {
      socket.write(data, () => resolve());
    });
    socket.on("error", () => {});
    socket.resume();
  });
}
