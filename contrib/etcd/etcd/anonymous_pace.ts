/**
 * The rate limit for HTTP/2 clients that have not authenticated.
 *
 * @module
 */
import type { Duplex } from "node:stream";

/** The work after which an anonymous client waits for its next turn. */
const MAX_WORK = 100;
/**
 * The pause between such turns. Merely yielding would let anonymous clients use
 * a whole core, and starve the other sockets on Deno.
 */
const PAUSE_MS = 2;

/** Shared by all connections, so that opening more of them gains nothing. */
const turns = new Map<Duplex, () => void>();
let isRunning = false;

/** Returns the pace at which the frames of an anonymous client are handled. */
export function anonymousPace(
  socket: Duplex,
): { readonly maxWork: number; wait(resume: () => void): void } {
  socket.once("close", () => turns.delete(socket));
  return {
    maxWork: MAX_WORK,
    wait(resume) {
      turns.set(socket, resume);
      void runTurns();
    },
  };
}

async function runTurns(): Promise<void> {
  if (isRunning) return;
  isRunning = true;
  for (const [socket, resume] of turns) {
    await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
    turns.delete(socket);
    resume();
  }
  isRunning = false;
}
