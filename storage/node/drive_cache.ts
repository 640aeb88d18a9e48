/**
 * Empties the drive's write cache on macOS with Bun, whose `fsync` leaves the
 * data in that cache (H129). The system call `fcntl(F_FULLFSYNC)` blocks for
 * several milliseconds, so a worker thread makes it.
 *
 * @module
 */
import process from "node:process";
import type { Worker } from "node:worker_threads";

const F_FULLFSYNC = 51;
/** The worker's code is a string, so that bundles and executables include it. */
const PROGRAM = `
const { parentPort } = process.getBuiltinModule("node:worker_threads");
const { fcntl } = process.getBuiltinModule("bun:ffi").dlopen(
  "libSystem.B.dylib",
  { fcntl: { args: ["i32", "i32"], returns: "i32" } },
).symbols;
parentPort.on("message", (file) => {
  parentPort.postMessage(fcntl(file, ${F_FULLFSYNC}));
});
`;

let worker: Worker | undefined;
/** The calls that wait for the worker, which answers them in order. */
const waiting: ((error?: Error) => void)[] = [];

/** True on macOS, where `fsync` alone does not survive a power failure. */
export function isMacOs(): boolean {
  return process.platform === "darwin";
}

/**
 * Resolves when a file that `fsync` has sent to the drive is on stable storage.
 *
 * @throws {Error} With the code `EINVAL` if the file system refuses the call.
 */
export function flushDriveCache(file: number): Promise<void> {
  return new Promise((resolve, reject) => {
    worker ??= startWorker();
    worker.ref();
    worker.postMessage(file);
    waiting.push((error) => error ? reject(error) : resolve());
  });
}

function startWorker(): Worker {
  const { Worker } = process.getBuiltinModule("node:worker_threads");
  const thread = new Worker(PROGRAM, { eval: true });
  let cause: unknown;
  thread.on("message", (result: number) => {
    waiting.shift()?.(result === -1 ? refusedError() : undefined);
    if (waiting.length === 0) thread.unref();
  });
  thread.on("error", (error) => cause = error);
  thread.on("exit", () => {
    worker = undefined;
    const error = new Error("Bun cannot call F_FULLFSYNC through bun:ffi", {
      cause,
    });
    for (const settle of waiting.splice(0)) settle(error);
  });
  return thread;
}

function refusedError(): Error {
  const message =
    "F_FULLFSYNC has failed, so a power failure could lose data. Use a working local disk";
  return Object.assign(new Error(message), { code: "EINVAL" });
}
