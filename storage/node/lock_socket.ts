/**
 * The socket on which the holder of a lock listens: a Unix socket, or on Windows
 * a named pipe.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import fs from "node:fs";
import net from "node:net";
import { basename, dirname } from "node:path";
import process from "node:process";
import { errorCode } from "../common/errors.ts";

/**
 * Maximum length of a socket path on macOS. Linux allows 107 bytes. Node
 * truncates longer paths silently.
 */
const MAX_SOCKET_PATH_BYTES = 103;
const PIPES = "\\\\.\\pipe\\balsa-";
const BUSY_PIPE_MS = 2_000;

/** Creates a lock file that is a socket. Returns a function that closes it. */
export async function holdSocket(path: string): Promise<() => Promise<void>> {
  const close = await withSocketPath(path, listen);
  // A pipe has no file. A directory, unlike a plain file, cannot be mistaken for
  // an advisory lock.
  if (process.platform !== "win32") return close;
  try {
    fs.mkdirSync(path);
  } catch (error) {
    await close();
    throw error;
  }
  return close;
}

/** True if a process listens on a lock file. Rejects if that is unknown. */
export async function hasListener(path: string): Promise<boolean> {
  try {
    await withSocketPath(path, connect);
    return true;
  } catch (error) {
    const code = process.platform === "win32" ? "ENOENT" : "ECONNREFUSED";
    if (errorCode(error) === code) return false;
    throw error;
  }
}

/** Calls `use` with the socket address of a lock file, which must be short. */
async function withSocketPath<T>(
  path: string,
  use: (path: string) => Promise<T>,
): Promise<T> {
  if (process.platform === "win32") return await use(PIPES + basename(path));
  if (Buffer.byteLength(path) <= MAX_SOCKET_PATH_BYTES) return await use(path);
  const folder = fs.openSync(dirname(path), "r");
  try {
    return await use(`/proc/self/fd/${folder}/${basename(path)}`);
  } finally {
    fs.closeSync(folder);
  }
}

/** Resolves if a process listens on the socket. */
function connect(path: string): Promise<void> {
  return new Promise((resolve, reject) => {
    let failure: unknown;
    const socket = net.connect({ path }, () => socket.destroy());
    // A paused holder's pipe fills up, and then blocks instead of refusing.
    const timer = path.startsWith(PIPES)
      ? setTimeout(() => {
        socket.destroy();
        resolve();
      }, BUSY_PIPE_MS)
      : undefined;
    socket.once("error", (error) => {
      failure = error;
    });
    socket.once("close", () => {
      clearTimeout(timer);
      if (failure === undefined) resolve();
      else reject(failure);
    });
  });
}

/** Listens on the socket. Returns a function that closes it. */
function listen(path: string): Promise<() => Promise<void>> {
  // `Deno.listen` has no named pipes, and child processes do not inherit those.
  const isPipe = path.startsWith(PIPES);
  if ("Deno" in globalThis && !isPipe) return listenOnDeno(path);
  return new Promise((resolve, reject) => {
    const server = net.createServer((socket) => {
      socket.on("error", () => {});
      socket.destroy();
    });
    // Stays registered after `listen` succeeds, because an unhandled `error`
    // event would crash the process.
    server.on("error", reject);
    const close = () =>
      new Promise<void>((done) => {
        server.close(() => done());
      });
    server.listen({ path, exclusive: true }, () => resolve(close));
    server.unref();
  });
}

/**
 * Avoids `node:net`, whose sockets child processes inherit on Deno. They would
 * hold the lock after this process has died.
 */
// deno-lint-ignore require-await -- turns errors into rejections
async function listenOnDeno(path: string): Promise<() => Promise<void>> {
  const listener = Deno.listen({ transport: "unix", path });
  listener.unref();
  (async () => {
    for await (const connection of listener) connection.close();
  })().catch(() => {
    // The kernel still accepts connections, which is enough for the lock.
  });
  return () => Promise.resolve(listener.close());
}
