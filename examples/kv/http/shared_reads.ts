/**
 * Lets client connections without TLS read into one buffer.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { Socket } from "node:net";

const shared = new Uint8Array(64 << 10);

/**
 * Replaces a newly accepted socket with one that reads into the shared buffer.
 * `accepted` must be paused. Use only the returned socket afterwards.
 *
 * By default, Deno and Node allocate a buffer for each read. On Deno,
 * allocating and freeing these buffers takes a fifth of the processor time of a
 * small request. The option `onread` avoids the allocation, but a server cannot
 * set this option. So this function moves the connection to a new socket. If
 * the runtime cannot move a connection, the function returns the accepted
 * socket.
 */
export function withSharedReads(accepted: Socket): Socket {
  const handle = Reflect.get(accepted, "_handle");
  if (typeof handle?.useUserBuffer !== "function") return accepted.resume();
  const callback = (length: number): boolean => {
    // Copy the bytes, because the next read overwrites them. Small copies are
    // cheap, because they come from a pool.
    const chunk = Buffer.allocUnsafe(length);
    chunk.set(shared.subarray(0, length));
    return socket.push(chunk);
  };
  const onread = { buffer: shared, callback };
  const options = { handle, allowHalfOpen: true, onread };
  const socket: Socket = new Socket(options);
  // Destroy the accepted socket, because Deno would keep it in memory. Remove
  // its handle first, so that the connection stays open.
  Reflect.set(accepted, "_handle", null);
  accepted.destroy();
  return socket;
}
