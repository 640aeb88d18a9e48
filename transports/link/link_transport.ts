/**
 * The transport logic that all network transports share. It has one outbound
 * link for each address, and one object for all inbound connections.
 *
 * @module
 */
import { messageOf, RaftError } from "../../src/contracts/errors.ts";
import { isObject } from "../../src/util/is_object.ts";
import {
  checkPeerAddress,
  type ListenEvents,
  type Listening,
  type SocketFactory,
} from "./channel.ts";
import { sendSnapshot } from "./bulk.ts";
import { ByteBudget } from "./frame_reader.ts";
import type { Dialler } from "./handshake.ts";
import { Inbound } from "./inbound.ts";
import type { LinkConfig } from "./options.ts";
import type { LinkContext } from "./outbound.ts";
import { PeerLink } from "./peer_link.ts";
import { Probes } from "./probes.ts";
import { type FindIps, resolveHosts } from "./resolve.ts";
import { SecretChannels } from "./secret.ts";
import { addOnAbort, removeOnAbort } from "../../src/util/aborts.ts";
import {
  phrase,
  privately,
  worded,
  type Words,
} from "../../src/util/phrase.ts";
import { sleep, Ticker } from "../../src/util/timers.ts";
import { Tasks } from "../../src/util/tasks.ts";
import type {
  CredentialStatus,
  Envelope,
  PeerState,
  SnapshotTransfer,
  Transport,
  TransportHandler,
  TransportIdentity,
} from "../../src/contracts/transport.ts";
import type { Problem } from "../../src/contracts/problems.ts";

/** Upper bound on the bytes that a message adds to a single command. */
const MESSAGE_OVERHEAD_BYTES = 1 << 10;

/**
 * How long `start` retries an address that is in use. A starting child process
 * can briefly hold a copy of a closed listener's socket.
 */
const ADDRESS_IN_USE_MS = 500;

/** Interval between the probes of a link during a snapshot transfer. */
const PROBE_MS = 2_000;

/** The state between `start` and `close`. */
interface Started {
  readonly context: LinkContext;
  readonly inbound: Inbound;
  /** Missing if the transport only dials. */
  readonly listening?: Listening;
}

/**
 * Returns the dialler of a started transport, or `undefined` if it does not use
 * the link layer. The contract suite needs it to send invalid frames. As a
 * method, it would become public through the subclasses.
 */
export let diallerOf: (transport: Transport) => Dialler | undefined;

/**
 * The common part of all network transports. It works with any socket factory.
 *
 * @internal
 */
export class LinkTransport implements Transport {
  static {
    diallerOf = (transport) =>
      #started in transport ? transport.#started?.context : undefined;
  }

  /** Missing if addresses are not `host:port`, so that DNS cannot list them. */
  readonly resolve?: NonNullable<Transport["resolve"]>;
  readonly #sockets: SocketFactory;
  readonly #config: LinkConfig;
  readonly #findIps: FindIps;
  /**
   * Outbound links by address. Links to unreachable peers are removed when they
   * give up, because unknown hosts can claim any address (H126).
   */
  readonly #links = new Map<string, PeerLink>();
  /** Aborted by `close`. */
  readonly #closing = new AbortController();
  /** Outbound snapshots and calls of `resolve`. `close` waits for them. */
  readonly #calls = new Set<Promise<unknown>>();
  readonly #secretChannels = new SecretChannels();
  #starting: Promise<Started> | undefined;
  #started: Started | undefined;
  #handler: TransportHandler | undefined;
  /** Why the last reload of the shared secrets failed. */
  #secretFailure: Words | undefined;
  #closed: Promise<void> | undefined;

  /**
   * Without `findIps`, a name resolves only to the one host that dialling it
   * reaches.
   */
  constructor(
    sockets: SocketFactory,
    config: LinkConfig,
    findIps: FindIps = (host) => Promise.resolve([host]),
  ) {
    this.#findIps = findIps;
    this.#sockets = sockets;
    this.#config = config;
    if (sockets.checkAddress === undefined) {
      this.resolve = (name, onLeftOut) => this.#resolve(name, onLeftOut);
    }
  }

  /** Maximum size of a command, in bytes. Depends on `maxFrameBytes`. */
  get maxCommandBytes(): number {
    return this.#config.maxFrameBytes - MESSAGE_OVERHEAD_BYTES;
  }

  /** Milliseconds after which an unused link closes. `undefined` if never. */
  get idleMs(): number | undefined {
    return this.#config.idleMs;
  }

  /** The state of the TLS credentials. `undefined` without TLS. */
  get credentials(): CredentialStatus | undefined {
    return this.#sockets.credentials?.status;
  }

  /** Returns the problems of this host's links, certificates and secrets. */
  problems(): Problem[] {
    const problems = this.#started?.context.probes.problems() ?? [];
    for (const link of this.#links.values()) problems.push(...link.problems());
    const { credentials } = this;
    if (this.#secretFailure !== undefined) {
      problems.push({
        code: "secretUnreadable",
        ...worded`${this.#secretFailure}`,
      });
    }
    if (credentials === undefined) return problems;
    const { expiresAt, problem, renewBy } = credentials;
    if (problem !== null) {
      problems.push({
        code: "certificateRefused",
        ...worded`${privately(problem)}`,
      });
    }
    if (Date.now() >= renewBy) {
      const end = new Date(expiresAt).toISOString();
      problems.push({
        code: "certificateExpiring",
        message:
          `the TLS certificate or its CA is valid only until ${end}: renew it, or peers will refuse this host`,
      });
    }
    return problems;
  }

  async start(
    identity: TransportIdentity,
    handler: TransportHandler,
  ): Promise<void> {
    if (this.#starting !== undefined || this.#closed !== undefined) {
      throw new RaftError(
        "stopped",
        "Cannot start the transport: it was started or closed before",
      );
    }
    this.#handler = handler;
    this.#starting = this.#begin(identity, handler);
    const started = await this.#starting;
    if (this.#closed === undefined) this.#started = started;
  }

  checkAddress(address: string): void {
    if (this.#sockets.checkAddress === undefined) checkPeerAddress(address);
    else this.#sockets.checkAddress(address);
  }

  send(address: string, envelopes: readonly Envelope[]): boolean {
    const started = this.#started;
    if (started === undefined || this.#closed !== undefined) return false;
    let link = this.#links.get(address);
    if (link === undefined) {
      link = new PeerLink(address, started.context, {
        onState: (state) => this.#peerState(address, state),
        onEnd: () => {
          this.#links.delete(address);
          started.inbound.scheduleSweeps();
        },
      });
      this.#links.set(address, link);
      started.inbound.scheduleSweeps();
    }
    return link.send(envelopes);
  }

  #resolve(
    name: string,
    onLeftOut?: (reasons: string) => void,
  ): Promise<readonly string[]> {
    const findIps = this.#findIps;
    return this.#call(
      `find the hosts behind ${name}`,
      (context, signal) =>
        resolveHosts(context, name, { findIps, onLeftOut, signal }),
    );
  }

  async sendSnapshot(
    address: string,
    transfer: SnapshotTransfer,
    signal: AbortSignal,
  ): Promise<void> {
    // The receiver gets no entries during the transfer. Only a probe can then
    // detect a link that carries heartbeats but no large messages.
    const probe = () => this.#links.get(address)?.probe();
    const { clock } = this.#config;
    const ticker = new Ticker({ clock, tickMs: PROBE_MS, onTick: probe })
      .start();
    try {
      await this.#call(
        "send a snapshot",
        (context, signal) =>
          sendSnapshot(context, address, { transfer, signal }),
        signal,
      );
    } catch (error) {
      if (!signal.aborted) probe();
      throw error;
    } finally {
      ticker.stop();
    }
  }

  close(): Promise<void> {
    this.#closed ??= this.#stop();
    return this.#closed;
  }

  /**
   * Runs a task that has connections of its own. Its signal is aborted together
   * with `signal`, or by `close`.
   */
  async #call<T>(
    what: string,
    task: (context: LinkContext, signal: AbortSignal) => Promise<T>,
    signal?: AbortSignal,
  ): Promise<T> {
    const stopped = (why: string) =>
      new RaftError("stopped", `Cannot ${what}: the transport ${why}`);
    const started = this.#started;
    if (started === undefined || this.#closed !== undefined) {
      throw stopped("is not running");
    }
    const either = new AbortController();
    const closing = this.#closing.signal;
    const abort = () =>
      either.abort(signal?.aborted ? signal.reason : stopped("was closed"));
    signal?.addEventListener("abort", abort);
    addOnAbort(closing, abort);
    if (signal?.aborted) abort();
    const running = task(started.context, either.signal);
    const settled = running.catch(() => {});
    this.#calls.add(settled);
    started.inbound.scheduleSweeps();
    try {
      return await running;
    } finally {
      this.#calls.delete(settled);
      started.inbound.scheduleSweeps();
      signal?.removeEventListener("abort", abort);
      removeOnAbort(closing, abort);
    }
  }

  async #begin(
    identity: TransportIdentity,
    handler: TransportHandler,
  ): Promise<Started> {
    const config = this.#config;
    const at = config.listen ?? identity.address;
    if (at !== false) await this.#sockets.checkExposure?.(at);
    const { credentials } = this.#sockets;
    await credentials?.start(identity.address, (problem) => {
      this.#refused(identity.address, "ownCredentials", problem);
    });
    const budget = new ByteBudget(config.maxReceiveBytes);
    const tasks = new Tasks((error) => {
      this.#refused(identity.address, "handlerFailed", messageOf(error));
    });
    const dialler: Dialler = {
      sockets: this.#sockets,
      identity,
      config,
      budget,
      secretChannels: this.#secretChannels,
    };
    const context: LinkContext = {
      ...dialler,
      tasks,
      probes: new Probes(dialler),
      refused: (address, { code, message }) =>
        this.#refused(address, code, message),
    };
    const inbound = new Inbound({
      ...context,
      handler,
      contact: (address) => this.#links.get(address)?.contact(),
      lost: (address) => this.#inboundLost(address),
      // Reload certificates even while idle: once they expire, no peer can
      // connect and trigger a reload.
      needsReview: () =>
        credentials !== undefined || this.#links.size + this.#calls.size > 0,
      review: () => {
        if (credentials !== undefined) tasks.start(credentials.review());
        this.#reviewSecrets(identity.address);
      },
    });
    if (at === false) return { context, inbound };
    try {
      const listening = await this.#listenAt(at, {
        accept: (channel) => inbound.accept(channel),
        refused: (...about) => this.#refused(...about),
      });
      return { context, inbound, listening };
    } catch (error) {
      inbound.close();
      const hint = isInUse(error)
        ? ". Each member needs an address of its own, also under node:cluster or PM2"
        : "";
      const message = `Cannot listen on ${at}: ${messageOf(error)}${hint}`;
      throw new RaftError("listenFailed", message, { cause: error });
    }
  }

  /**
   * This host's own pings may still succeed, so nothing else would tell a
   * quiesced follower that its leader cannot reach it.
   */
  #inboundLost(address: string): void {
    if (this.idleMs !== undefined) return;
    this.#links.get(address)?.suspect("the peer's connection was lost");
  }

  #reviewSecrets(address: string): void {
    try {
      this.#secretChannels.review(this.#config.secrets?.() ?? []);
      this.#secretFailure = undefined;
    } catch (error) {
      const problem = this.#secretFailure =
        phrase`the host cannot reload its secret, so new connections fail: ${
          privately(messageOf(error))
        }`;
      this.#refused(address, "ownCredentials", `${problem}`);
    }
  }

  /** Starts listening. Tries again while the address is in use. */
  async #listenAt(at: string, events: ListenEvents): Promise<Listening> {
    const { clock } = this.#config;
    const end = clock.now() + ADDRESS_IN_USE_MS;
    for (;;) {
      try {
        return await this.#sockets.listen(at, events);
      } catch (error) {
        if (!isInUse(error) || clock.now() >= end) throw error;
        await sleep(10, { clock });
      }
    }
  }

  async #stop(): Promise<void> {
    let started: Started | undefined;
    try {
      started = await this.#starting;
    } catch {
      // The start failed, so there is nothing to stop.
    }
    this.#closing.abort();
    if (started === undefined) return;
    const { context, inbound, listening } = started;
    for (const link of this.#links.values()) link.close();
    inbound.close();
    await Promise.all([context.tasks.idle(), ...this.#calls]);
    // Close the listener last, because `close` may wait until all connections
    // have ended.
    await listening?.close();
    await this.#sockets.credentials?.settled();
  }

  #peerState(address: string, state: PeerState): void {
    if (this.#closed === undefined) this.#handler?.peerState(address, state);
  }

  #refused(remote: string, code: string, reason: string): void {
    if (this.#closed === undefined) {
      this.#handler?.refused(remote, code, reason);
    }
  }
}

function isInUse(error: unknown): boolean {
  return isObject(error) && error.code === "EADDRINUSE";
}
