/**
 * Sends messages to one peer over two connections, so that heartbeats and votes
 * never wait behind data.
 *
 * The *data connection* carries entries and proposals in order, and its state is
 * that of the link. The *control connection* carries the rest. It opens once the
 * link is in use, and closes when all groups have quiesced. Whenever it is not
 * available, the data connection carries everything.
 *
 * @module
 */
import { envelopesBytes, isUrgent } from "../../src/contracts/envelopes.ts";
import type { Problem } from "../../src/contracts/problems.ts";
import type { Envelope, PeerState } from "../../src/contracts/transport.ts";
import {
  type ConnectionEvents,
  type LinkContext,
  OutboundConnection,
  UNUSED_MS,
} from "./outbound.ts";

/**
 * Data beyond this waits for the control connection's first dial, which would take
 * seconds on a saturated link. At 1 Mbit/s, this much delays a heartbeat by 260 ms.
 */
const MAX_SHARED_BYTES = 32 << 10;
const CONTROL_QUEUE_BYTES = 1 << 20;
/** Fewer consecutive failures of the control connection are not worth a warning. */
const REPORTED_FAILURES = 5;

export class PeerLink {
  readonly #address: string;
  readonly #context: LinkContext;
  readonly #events: ConnectionEvents;
  #data: OutboundConnection | undefined;
  #control: OutboundConnection | undefined;
  /** Bytes of data since the last control connection ended. */
  #dataBytes = 0;
  #controlFailures = 0;

  constructor(address: string, context: LinkContext, events: ConnectionEvents) {
    this.#address = address;
    this.#context = context;
    this.#events = events;
  }

  /** See `Transport.send`. */
  send(envelopes: readonly Envelope[]): boolean {
    const data = this.#data ??= this.#createData();
    const rest = envelopes.filter((envelope) => !isUrgent(envelope));
    this.#dataBytes += envelopesBytes(rest);
    if (!this.#control?.isResponding) {
      if (envelopes.length > 0) this.#dialControl();
      return data.send(envelopes);
    }
    // Even an empty list keeps a connection open.
    const isUrgentQueued = this.#control.send(envelopes.filter(isUrgent));
    const isRestQueued = data.send(rest);
    // A proposal that will arrive must not be reported as dropped.
    return rest.length > 0 ? isRestQueued : isUrgentQueued;
  }

  problems(): Problem[] {
    if (this.#controlFailures < REPORTED_FAILURES) return [];
    return [{
      code: "linkStalled",
      subject: `heartbeats to ${this.#address}`,
      message:
        `this host cannot open its second connection to ${this.#address}, so large writes can delay heartbeats and cause elections. Check the connection limits of proxies and firewalls`,
    }];
  }

  contact(): void {
    this.#data?.contact();
  }

  /** See `OutboundConnection.dropIfStalled`. */
  probe(): void {
    if (this.#data) this.#context.tasks.start(this.#data.dropIfStalled());
  }

  suspect(reason: string): void {
    this.#data?.suspect(reason);
  }

  close(): void {
    this.#data?.close();
    this.#control?.close();
  }

  #dialControl(): void {
    if (!this.#data?.isConnected) return;
    const isBulk = this.#dataBytes > MAX_SHARED_BYTES;
    // With `idleMs`, links reopen often, and a Durable Object pays for each socket.
    if (!isBulk && this.#context.config.idleMs !== undefined) return;
    this.#control ??= this.#createControl();
    this.#control.send([]);
    this.#data.holdData(isBulk && this.#control.isUntried);
  }

  #createData(): OutboundConnection {
    const { probes, tasks } = this.#context;
    const data: OutboundConnection = new OutboundConnection(
      this.#address,
      this.#context,
      {
        probes,
        onState: (state) => this.#onDataState(state),
        onSilence: () => {
          // If a connection of the same age still works, no firewall has dropped
          // this one, and its data is probably being retransmitted.
          const control = this.#control;
          if (control?.isResponding && data.hasRespondedSince(control)) return;
          tasks.start(data.replaceIfDead());
        },
        onEnd: () => {
          this.#data = undefined;
          if (this.#control === undefined) this.#events.onEnd();
        },
      },
    );
    return data;
  }

  #onDataState(state: PeerState): void {
    // Heartbeats alone would keep a leader in office that cannot replicate.
    // `Probes` decides when the data connection may return.
    if (!this.#data?.isConnected) this.#control?.close();
    else if (this.#dataBytes > MAX_SHARED_BYTES) this.#dialControl();
    this.#events.onState(state);
  }

  #createControl(): OutboundConnection {
    const { idleMs = UNUSED_MS, maxQueueBytes } = this.#context.config;
    const config = {
      ...this.#context.config,
      idleMs,
      maxQueueBytes: Math.min(maxQueueBytes, CONTROL_QUEUE_BYTES),
    };
    return new OutboundConnection(
      this.#address,
      { ...this.#context, config },
      {
        onState: ({ type }) => {
          this.#controlFailures = type === "connected"
            ? 0
            : this.#controlFailures + 1;
          this.#data?.holdData(false);
        },
        // Stay open while data is in transit, so that the heartbeats of a group
        // that wakes are not queued behind that data.
        isNeeded: () =>
          this.#data?.isConnected === true && !this.#data.isDrained,
        onEnd: () => {
          this.#control = undefined;
          this.#dataBytes = this.#controlFailures = 0;
          if (this.#data === undefined) this.#events.onEnd();
          else this.#data.holdData(false);
        },
      },
    );
  }
}
