/**
 * One run: production hosts on virtual time.
 *
 * @module
 */
import type { GroupId, MemberId } from "../../core/types.ts";
import { EmptyHosts } from "./faults/empty_hosts.ts";
import { SimGroup } from "./world/group.ts";
import { SimHost } from "./world/host.ts";
import { runLiveness } from "./liveness.ts";
import { MarkCounter } from "./base/marks.ts";
import type { SimHooks } from "./world/member.ts";
import { Nemesis } from "./faults/nemesis.ts";
import { SimNetwork } from "./platform/network.ts";
import { Operators } from "./workloads/operators.ts";
import type { SimOptions } from "./options/options.ts";
import { SimRandom } from "./base/prng.ts";
import type { SimulateOptions } from "./simulate.ts";
import { hashBytes, TraceHash } from "./base/trace_hash.ts";
import { type Happening, VirtualTime } from "./base/virtual_time.ts";
import {
  type HostNetwork,
  Wiring,
  type WiringParts,
} from "./platform/wiring.ts";
import type { AnyWorkload } from "./base/workload.ts";
import type { NewDiskContent } from "./platform/disk_content.ts";

/**
 * Production parts for runs with `host.realParts`. Missing parts are simulated.
 */
export interface SimParts {
  /** Creates the data of a disk. Default: a storage in memory. */
  readonly newDiskContent?: NewDiskContent | undefined;
  /**
   * Creates the network between the hosts. Default: a network without a
   * connection protocol. The type `WiringParts` is not part of the public API.
   *
   * @ignore
   */
  readonly newNetwork?: ((parts: WiringParts) => HostNetwork) | undefined;
}

/** Optional parts of a run: see `SimulateOptions`. */
type SimulationExtras = Pick<
  SimulateOptions<never, never, never, never>,
  "hooks" | "onEvent" | "parts"
>;

/**
 * Group, id, role, term, commit index, applied index and last index of a
 * member.
 */
export type MemberState = readonly [
  GroupId,
  MemberId,
  string,
  number,
  number,
  number,
  number,
];

/** One line of the trace: an event and the state of the members after it. */
export interface TraceLine {
  /** Virtual time in milliseconds. */
  readonly at: number;
  /** The event as plain data. */
  readonly event: Happening;
  /**
   * States of the host's members after the event. Members whose process is down
   * are missing.
   */
  readonly states: readonly MemberState[];
  /**
   * Whether the host's process is paused. It then handles the event later.
   */
  readonly isPaused: boolean;
}

const ROLE_CODE = {
  follower: 1,
  preCandidate: 2,
  candidate: 3,
  leader: 4,
} as const;

/**
 * Maximum average number of events per member for each tick and for each request
 * of a client. The busiest correct runs need about a tenth of it.
 */
const MAX_STEPS = 100;
/**
 * Added to the elapsed ticks to compute the event limit of a run. Without this
 * constant, the limit would be 0 at the start of a run.
 */
const STEP_ALLOWANCE_TICKS = 500;
/** Longest travel time of a snapshot piece in the phase without faults. */
const CALM_PIECE_MS = 5;

export class Simulation {
  readonly options: SimOptions;
  readonly workload: AnyWorkload;
  readonly hooks: SimHooks;
  readonly parts: SimParts;
  readonly marks: MarkCounter = new MarkCounter();
  readonly time: VirtualTime;
  readonly hosts: SimHost[] = [];
  /** Groups 1, 2, 3 … */
  readonly groups: SimGroup[] = [];
  readonly network: SimNetwork;
  readonly wiring: HostNetwork;
  readonly emptyHosts: EmptyHosts;
  isCalm = false;
  readonly #nemesis: Nemesis;
  readonly #operators: readonly Operators[];
  readonly #random: SimRandom;
  readonly #hash = new TraceHash();
  readonly #codes = new Map<string, number>();
  readonly #onEvent: ((line: TraceLine) => void) | undefined;

  constructor(
    options: SimOptions,
    workload: AnyWorkload,
    { hooks = {}, onEvent, parts = {} }: SimulationExtras,
  ) {
    this.options = options;
    this.parts = parts;
    this.workload = workload;
    this.hooks = hooks;
    this.#onEvent = onEvent;
    this.time = new VirtualTime({
      observe: (happening) => this.#record(happening),
      maxSteps: (timeMs) => this.#maxSteps(timeMs),
    });
    const random = new SimRandom(options.seed).fork("run");
    this.#random = random;
    const { marks, time } = this;
    this.network = new SimNetwork({
      options: options.network,
      random: random.fork("network"),
      marks,
      deliver: (delayMs, packet) => wiring.deliver(delayMs, packet),
    });
    const wiringParts: WiringParts = {
      options,
      time,
      network: this.network,
      random: random.fork("wiring"),
      marks,
      pieceMs: () =>
        this.isCalm ? CALM_PIECE_MS : options.protocol.snapshots.sendMs,
      onSend: (from, envelope) => {
        if (this.emptyHosts.sends(envelope.message)) return;
        this.#nemesis.sees(envelope.message);
        this.groups[envelope.group - 1]?.sends(from, envelope);
      },
      onArrival: (packet) => this.groups[packet.group - 1]?.arrives(packet),
    };
    const wiring = new Wiring(wiringParts);
    const newNetwork = options.host.realParts ? parts.newNetwork : undefined;
    this.wiring = newNetwork?.(wiringParts) ?? wiring;
    for (let group = 1; group <= options.groups; group++) {
      this.groups.push(
        new SimGroup(group, this, random.fork(`group ${group}`)),
      );
    }
    this.emptyHosts = new EmptyHosts(this, random.fork("empty hosts"));
    this.#nemesis = new Nemesis(this, random.fork("faults"));
    this.#operators = this.groups.map((group) =>
      new Operators(group, random.fork(`operators ${group.group}`))
    );
  }

  /** The nominal length of an election timeout. */
  get electionMs(): number {
    const { clock, core } = this.options;
    return (core.electionTicks ?? 10) * clock.tickMs;
  }

  /** Digest of all events and of the member states after them. */
  get hash(): string {
    return this.#hash.digest();
  }

  /**
   * Runs the phase with faults and then the phase without faults.
   *
   * @throws {Violation} If a check fails.
   */
  async run(): Promise<void> {
    const { clock, protocol, ticks } = this.options;
    this.#markOptions();
    for (const host of this.hosts) host.start();
    for (const { clients } of this.groups) clients.start();
    const actors = protocol.byApi
      ? this.#operators
      : this.groups.map(({ nemesis }) => nemesis);
    for (const actor of [this.#nemesis, ...actors]) actor.start();
    await this.time.runUntil(ticks * clock.tickMs);
    for (const actor of [this.#nemesis, ...actors]) actor.stop();
    for (const { autopilots } of this.groups) autopilots.stop();
    this.emptyHosts.endAdded();
    this.isCalm = true;
    await runLiveness(this, this.#random.fork("liveness"));
    for (const { clients } of this.groups) {
      await this.workload.checkHistory?.(clients.history());
    }
  }

  /** Returns the host with this id. Creates it if necessary. */
  hostOf(id: MemberId): SimHost {
    const known = this.hosts.find((host) => host.id === id);
    if (known !== undefined) return known;
    const host = new SimHost(id, this, this.#random.fork(`host ${id}`));
    this.hosts.push(host);
    return host;
  }

  /** Kills the process of a host and breaks the connections of its clients. */
  crash(host: SimHost): void {
    host.crash();
    for (const { clients } of this.groups) clients.connections.crashed(host.id);
  }

  /**
   * Called when the disk of a host has failed. Stops the process and restarts
   * it later (H44).
   */
  hostFailed(host: SimHost): void {
    if (!host.isUp) return;
    this.marks.hit("stoppedByDisk");
    this.crash(host);
    this.#nemesis.hostFailed(host);
  }

  /**
   * Moves hosts to the addresses in their groups' configurations, as operators
   * do (H88).
   */
  followAddresses(): void {
    for (const group of this.groups) group.followAddresses();
  }

  #markOptions(): void {
    const { flags, groups } = this.options;
    const all = flags.flat();
    const isMixed = all.some((one) =>
      one.preVote !== all[0]?.preVote || one.checkQuorum !== all[0]?.checkQuorum
    );
    if (isMixed) this.marks.hit("mixedFlags");
    if (groups > 1) this.marks.hit("severalGroups");
  }

  #maxSteps(timeMs: number): number {
    const { clock, groups, members } = this.options;
    const ticks = STEP_ALLOWANCE_TICKS + timeMs / clock.tickMs;
    const requestCount = this.groups.reduce(
      (sum, { clients }) => sum + clients.history().length,
      0,
    );
    return MAX_STEPS * members * (groups * ticks + requestCount);
  }

  #record(happening: Happening): void {
    const { host, type } = happening;
    const at = this.time.now;
    this.#hash.add(at);
    this.#hash.add(this.#codeOf(type));
    const { members, process } = this.hosts.find(({ id }) => id === host) ?? {};
    const states: MemberState[] = [];
    for (const { core, group, id } of members?.values() ?? []) {
      this.#hash.add(id);
      if (core === undefined) continue;
      const { appliedIndex, commitIndex, lastIndex, role, term } = core;
      const numbers = [term, commitIndex, appliedIndex, lastIndex] as const;
      this.#hash.add(ROLE_CODE[role]);
      for (const number of numbers) this.#hash.add(number);
      if (this.#onEvent !== undefined) {
        states.push([group, id, role, ...numbers]);
      }
    }
    const isPaused = process?.isStopped === true;
    this.#onEvent?.({ at, event: happening, states, isPaused });
  }

  #codeOf(type: string): number {
    const known = this.#codes.get(type);
    if (known !== undefined) return known;
    const code = hashBytes(new TextEncoder().encode(type));
    this.#codes.set(type, code);
    return code;
  }
}
