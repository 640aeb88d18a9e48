/** An attacker between two hosts. */
import { connect, type Socket } from "node:net";
import { readLength } from "../../../src/codec/wire.ts";
import { parseAddress } from "../../../transports/link/channel.ts";
import { RawListener } from "../raw_sockets.ts";

/**
 * Changes a frame of a connection. Returns the bytes to pass on.
 *
 * @param at Number of earlier frames in the same direction.
 */
export type Edit = (frame: Uint8Array, at: number) => readonly Uint8Array[];

const passOn: Edit = (frame) => [frame];

/**
 * Listens on a port of its own, and passes all data on to and from a target.
 */
export class Relay {
  readonly #listener: RawListener;
  readonly #upstream = new Map<Socket, Socket>();
  /** Address of the target. Must be set before the first connection. */
  target = "";
  /** Changes the frames from the dialler. */
  editRequest: Edit = passOn;
  /** Changes the frames from the target. */
  editResponse: Edit = passOn;
  /** If set, collects the bytes of any protocol instead of editing frames. */
  tapped: Uint8Array[] | undefined;

  private constructor(listener: RawListener) {
    this.#listener = listener;
  }

  static async open(): Promise<Relay> {
    const listener = await RawListener.open();
    const relay = new Relay(listener);
    const edits = new Map<Socket, (bytes: Uint8Array) => void>();
    listener.onData = (socket, bytes) => {
      let pass = edits.get(socket);
      if (pass === undefined) {
        const upstream = relay.#dial(socket);
        pass = relay.#forward(
          upstream,
          (...args) => relay.editRequest(...args),
        );
        edits.set(socket, pass);
      }
      pass(bytes);
    };
    return relay;
  }

  get address(): string {
    return this.#listener.address;
  }

  close(): Promise<void> {
    for (const socket of this.#upstream.values()) socket.destroy();
    return this.#listener.close();
  }

  #forward(to: Socket, edit: Edit): (bytes: Uint8Array) => void {
    const { tapped } = this;
    if (tapped === undefined) return framewise(to, edit);
    return (bytes) => {
      tapped.push(bytes);
      to.write(bytes);
    };
  }

  #dial(socket: Socket): Socket {
    const upstream = connect({ ...parseAddress(this.target) });
    this.#upstream.set(socket, upstream);
    upstream.on("error", () => {});
    upstream.on("close", () => socket.destroy());
    socket.on("close", () => upstream.destroy());
    const pass = this.#forward(socket, (...args) => this.editResponse(...args));
    upstream.on("data", pass);
    return upstream;
  }
}

/** Returns a function that splits bytes into frames and edits each of them. */
function framewise(to: Socket, edit: Edit): (bytes: Uint8Array) => void {
  let rest = new Uint8Array(0);
  let count = 0;
  return (bytes) => {
    rest = new Uint8Array([...rest, ...bytes]);
    while (rest.length >= 4 && rest.length >= 4 + readLength(rest, 0)) {
      const end = 4 + readLength(rest, 0);
      for (const part of edit(rest.slice(0, end), count)) to.write(part);
      rest = rest.slice(end);
      count++;
    }
  };
}
