/**
 * Keeps a flood of pipelined HTTP requests from blocking the event loop.
 *
 * @module
 */

/**
 * One longer timer would expire while the refused requests are torn down. Deno
 * polls Raft's sockets only when its event loop is idle.
 */
const READ_PAUSE_STEPS = 6;

/** The parts of a socket of `node:net` that a pause needs. */
export interface PausableSocket {
  isPaused(): boolean;
  pause(): this;
  resume(): unknown;
  once(event: "close", listener: () => void): this;
}

/**
 * `node:http` parses all that it has read from a refused client, which can be
 * thousands of requests. So after a refusal, the other sockets wait (H110).
 */
export class ReadPause {
  isActive = false;
  readonly #sockets = new Set<PausableSocket>();
  #paused: PausableSocket[] = [];
  readonly #wait: (ms: number) => Promise<unknown>;

  constructor(wait: (ms: number) => Promise<unknown>) {
    this.#wait = wait;
  }

  add(socket: PausableSocket): void {
    if (this.isActive) this.#paused.push(socket.pause());
    this.#sockets.add(socket.once("close", () => this.#sockets.delete(socket)));
  }

  async begin(): Promise<void> {
    if (this.isActive) return;
    this.isActive = true;
    this.#paused = [...this.#sockets].filter((socket) => !socket.isPaused());
    for (const socket of this.#paused) socket.pause();
    for (let step = 0; step < READ_PAUSE_STEPS; step++) await this.#wait(2);
    this.isActive = false;
    for (const socket of this.#paused.splice(0)) socket.resume();
  }
}
