/**
 * Assembles the services that all members of a host share, and passes on to them
 * what the transport and the storage report.
 *
 * @module
 */
import { isRaftError, RaftError } from "../../contracts/errors.ts";
import {
  combineMetrics,
  type HostMetrics,
} from "../../contracts/host_metrics.ts";
import { ProblemList } from "../../contracts/problem_list.ts";
import type { StopReason } from "../../contracts/status.ts";
import type { Storage } from "../../contracts/storage.ts";
import type {
  Envelope,
  PeerState,
  SnapshotTransfer,
  Transport,
  TransportHandler,
} from "../../contracts/transport.ts";
import type { GroupId } from "../../core/types.ts";
import type { Clock } from "../../util/clock.ts";
import type { Log } from "../../util/log.ts";
import { Tasks } from "../../util/tasks.ts";
import { GroupDirectory } from "../group_directory.ts";
import { HostLimits, type HostLimitsOptions } from "../limits/host_limits.ts";
import { TurnBudget } from "../limits/turn_budget.ts";
import { HostEvents } from "../reports/host_events.ts";
import { Inspections } from "../reports/inspections.ts";
import { HostRequests } from "./host_requests.ts";
import { LeaseGuard } from "./lease_guard.ts";
import { Outbox } from "./outbox.ts";
import { OwnershipGate } from "./ownership_gate.ts";
import type { Participant } from "./participant.ts";
import { PeerConnections } from "./peer_connections.ts";
import { Ticks } from "./ticks.ts";
import { TurnLoop } from "./turn_loop.ts";
import { WritePipeline } from "./write_pipeline.ts";

export interface HostEngineOptions extends HostLimitsOptions {
  readonly storage: Storage;
  readonly storageId: string;
  readonly tickMs: number;
  /** The address at which other hosts reach this host. */
  readonly address: string;
  /** The address at which clients reach this host, or `null` if unknown. */
  readonly clientAddress: string | null;
  readonly log: Log;
  readonly observer?: HostObserver | undefined;
  readonly metrics?: HostMetrics | undefined;
  /** Called before a member works in a turn. Worker threads report its status. */
  readonly onWork?: ((group: GroupId) => void) | undefined;
}

/** Notified when other hosts reconnect or join. */
export interface HostObserver {
  /** Called when a host that was unreachable is connected again. */
  peerReturned(address: string): void;
  /** Called when another host has become a voter of a group. */
  voterAdded(address: string): void;
  /** Called when the host stops. */
  close(): void;
}

/**
 * What the members of one host share. New state belongs in the part that uses
 * it. A part that receives the engine declares which services it borrows.
 */
export class HostEngine implements TransportHandler {
  readonly clock: Clock;
  readonly tickMs: number;
  readonly storage: Storage;
  /** Id of this host's data directory. */
  readonly storageId: string;
  readonly transport: Transport;
  readonly log: Log;
  readonly directory: GroupDirectory = new GroupDirectory();
  readonly observer: HostObserver | undefined;
  readonly tasks: Tasks = new Tasks((error) => this.storageFailed(error));
  readonly ownership: OwnershipGate = new OwnershipGate(this);
  readonly budget: TurnBudget;
  readonly limits: HostLimits;
  readonly pipeline: WritePipeline;
  readonly connections: PeerConnections;
  readonly requests: HostRequests;
  readonly outbox: Outbox;
  readonly ticks: Ticks;
  readonly turns: TurnLoop;
  readonly events: HostEvents;
  /** The problems that affect all members. */
  readonly problems: ProblemList;
  readonly inspections: Inspections;
  readonly #leaseGuard: LeaseGuard;
  #metrics: HostMetrics | undefined;
  #failure: RaftError | null = null;
  #isDraining = false;

  constructor(options: HostEngineOptions) {
    const { clock, log, storage, tickMs } = options;
    this.clock = clock;
    this.tickMs = tickMs;
    this.storage = storage;
    this.storageId = options.storageId;
    this.transport = options.transport;
    this.log = log;
    this.observer = options.observer;
    this.#metrics = options.metrics;
    this.#leaseGuard = new LeaseGuard(clock.now(), clock.wallNow());
    this.budget = new TurnBudget(clock, tickMs, () => this.turns.request());
    this.limits = new HostLimits(options, () => this.turns.request());
    this.pipeline = new WritePipeline({
      clock,
      metrics: { wrote: (ms) => this.#metrics?.wrote(ms) },
      storage,
      tasks: this.tasks,
      onFailure: (error) => this.storageFailed(error),
    });
    this.connections = new PeerConnections({
      ...options,
      peersOf: (group) => this.turns.members.get(group)?.peers,
    });
    this.requests = new HostRequests(options.address, clock, this.connections);
    this.outbox = new Outbox(
      this.connections,
      (envelopes) => this.turns.undelivered(envelopes),
    );
    this.ticks = new Ticks(this, (lateMs) => {
      this.#metrics?.ticked(lateMs);
      this.pipeline.ticked(lateMs);
      this.turns.request();
    });
    this.turns = new TurnLoop(this, options.onWork);
    this.events = new HostEvents(this);
    this.problems = new ProblemList(log, () => {
      const { turns } = this;
      for (const member of turns.members.values()) turns.reportChange(member);
    });
    this.inspections = new Inspections(this);
    this.problems.add(() => options.memory.problems());
  }

  get metrics(): HostMetrics | undefined {
    return this.#metrics;
  }

  /** The error with which the storage or the clock failed, or `null`. */
  get failure(): RaftError | null {
    return this.#failure;
  }

  get isDraining(): boolean {
    return this.#isDraining;
  }

  addMetrics(metrics: Partial<HostMetrics>): void {
    this.#metrics = combineMetrics(this.#metrics ?? {}, metrics);
  }

  /** See `RaftHost.drain`. */
  drain(): void {
    this.#isDraining = true;
  }

  /** Adds a member, which then takes part in the turns. */
  add(member: Participant): void {
    this.inspections.start();
    this.turns.add(member);
  }

  /** Removes a member that has stopped. */
  stopped(member: Participant, reason: StopReason): void {
    const { group, id } = member;
    if (this.turns.members.get(group) !== member) return;
    this.turns.delete(member);
    if (this.turns.members.size === 0) this.inspections.stop();
    this.events.stream.emit({ type: "stopped", group, id, reason });
  }

  /** Returns true if all members of another host were removed. */
  hasLeft(address: string): boolean {
    const groups = [...this.turns.members.values()].map(({ peers }) => peers);
    return groups.some((peers) => peers.wasRemoved(address)) &&
      !groups.some(({ addresses }) => addresses.includes(address));
  }

  /** Ends all turns. All members must have stopped already. */
  close(): void {
    this.turns.close();
    this.budget.close();
    this.ticks.close();
    this.ownership.close();
    this.requests.close();
    this.observer?.close();
    this.events.close();
  }

  /**
   * Returns false, and revokes all leases, if the monotonic and wall clocks
   * have drifted apart: a lease may have expired unnoticed.
   */
  clocksAgree(): boolean {
    const { clock } = this;
    if (this.#leaseGuard.check(clock.now(), clock.wallNow())) return true;
    for (const member of this.turns.members.values()) member.clockJumped();
    return false;
  }

  /** Stops all members and connections, because the storage has failed. */
  storageFailed(cause: unknown): void {
    const failure = isRaftError(cause)
      ? cause
      : new RaftError("storageFailed", "Cannot write to the storage", {
        cause,
      });
    this.#fail(failure);
  }

  /** Stops all members and connections, because no turn may ever run again. */
  clockFailed(failure: RaftError): void {
    this.turns.close();
    this.#fail(failure);
    this.budget.close();
  }

  #fail(failure: RaftError): void {
    this.#failure = failure;
    for (const member of [...this.turns.members.values()]) member.fail(failure);
    // Disconnect, or peers in quiesced groups would not notice the failure.
    void this.transport.close().catch(() => {});
  }

  // Called by the transport. These methods only queue what has arrived; the
  // next turn handles it.

  receive(
    address: string,
    envelopes: readonly Envelope[],
    storageId: string | null,
  ): void {
    this.connections.heard(address);
    this.turns.enqueue({ sender: { address, storageId }, envelopes });
  }

  peerState(address: string, state: PeerState): void {
    if (state.type === "handshakeRefused") {
      // The peer chooses the reason, so as a label it would have unbounded
      // cardinality.
      this.metrics?.refused("ownConnection", state.type);
    }
    const change = this.connections.update(address, state);
    if (state.type === "connected") this.ticks.latePeers.delete(address);
    if (change === "unchanged") return;
    if (change === "late") {
      return this.ticks.latePeers.add(address, this.turns.members.values());
    }
    this.events.peerChanged(address, state);
    if (change === "returned" && !this.turns.isClosed) {
      this.observer?.peerReturned(address);
    }
    for (const member of this.turns.members.values()) {
      member.peerState(address, state);
    }
  }

  refused(
    remote: string,
    code: string,
    reason: string,
    address?: string,
  ): void {
    if (code === "ownCredentials") this.problems.review();
    this.events.refused({ remote, code, reason, address });
  }

  async snapshot(
    address: string,
    transfer: SnapshotTransfer,
    storageId: string | null,
  ): Promise<void> {
    const { group } = transfer;
    const sender = { address, storageId };
    const member = this.turns.members.get(group);
    if (member !== undefined) {
      return await member.receiveSnapshot(sender, transfer);
    }
    this.events.ignored(sender, group, transfer.from, "unknownGroup");
    throw new RaftError(
      "unsupported",
      `Cannot receive a snapshot: group ${group} is not running on this host`,
    );
  }
}
