/**
 * A network whose messages can be watched and dropped. It loses them silently and
 * never reports a broken connection, so members notice faults only by timeouts.
 *
 * @module
 */
import type {
  Clock,
  Envelope,
  Transport,
  TransportHandler,
} from "../../../mod.ts";
import { type Flight, linkName } from "./frame.ts";

const MIN_DELAY_MS = 42;
const JITTER_MS = 16;

interface Endpoint {
  readonly address: string;
  readonly storageId: string | null;
  readonly handler: TransportHandler;
}

export class Network {
  readonly #clock: Clock;
  readonly #endpoints = new Map<string, Endpoint>();
  readonly #flights = new Map<number, Flight>();
  readonly #cuts = new Set<string>();
  #lastId = 0;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  get flights(): Flight[] {
    return [...this.#flights.values()];
  }

  get cuts(): string[] {
    return [...this.#cuts];
  }

  cut(a: number, b: number): void {
    const link = linkName(a, b);
    this.#cuts.add(link);
    for (const { id, message } of this.flights) {
      if (linkName(message.from, message.to) === link) this.drop(id);
    }
  }

  heal(a: number, b: number): void {
    this.#cuts.delete(linkName(a, b));
  }

  drop(id: number): void {
    const flight = this.#flights.get(id);
    if (flight === undefined) return;
    const lostAt = Math.min(flight.lostAt, this.#clock.now());
    this.#flights.set(id, { ...flight, lostAt });
  }

  /** Returns the transport for one start of a host. */
  transport(): Transport {
    let own: Endpoint | undefined;
    return {
      start: ({ address, storageId = null }, handler) => {
        own = { address, storageId, handler };
        for (const peer of this.#endpoints.values()) {
          introduce(own, peer);
          introduce(peer, own);
        }
        this.#endpoints.set(address, own);
        return Promise.resolve();
      },
      send: (address, envelopes) => {
        if (own === undefined) return false;
        for (const envelope of envelopes) this.#send(own, address, envelope);
        return true;
      },
      // A run ends long before a member would compact its log.
      sendSnapshot: () =>
        Promise.reject(new Error("The playground cannot send snapshots")),
      close: () => {
        if (own !== undefined) this.#endpoints.delete(own.address);
        own = undefined;
        return Promise.resolve();
      },
    };
  }

  #send(sender: Endpoint, address: string, envelope: Envelope): void {
    const { message } = envelope;
    const { from, to } = message;
    const id = ++this.#lastId;
    const sentAt = this.#clock.now();
    // As on a TCP connection, a message never overtakes an earlier one.
    const ahead = this.flights.findLast((other) =>
      other.message.from === from && other.message.to === to
    );
    const arrivesAt = Math.max(
      sentAt + MIN_DELAY_MS + Math.floor(this.#clock.random() * JITTER_MS),
      ahead?.arrivesAt ?? 0,
    );
    const isCut = this.#cuts.has(linkName(from, to));
    const lostAt = isCut ? (sentAt + arrivesAt) / 2 : Infinity;
    this.#flights.set(id, { id, message, sentAt, arrivesAt, lostAt });
    this.#clock.setTimer(() => {
      const isLost = this.#flights.get(id)?.lostAt !== Infinity;
      this.#flights.delete(id);
      if (isLost) return;
      this.#endpoints.get(address)?.handler
        .receive(sender.address, [envelope], sender.storageId);
    }, arrivesAt - sentAt);
  }
}

function introduce({ address, storageId }: Endpoint, to: Endpoint): void {
  const state = { type: "connected", clientAddress: null, storageId } as const;
  to.handler.peerState(address, state);
}
