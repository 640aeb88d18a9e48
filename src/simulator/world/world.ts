/**
 * Production hosts and their groups on virtual time, with the trace of all
 * events. Workloads and faults act on it from outside.
 *
 * @module
 */
import { isForMember } from "../../contracts/envelopes.ts";
import { DEFAULT_CONFIG } from "../../core/config.ts";
import type { Message } from "../../core/message.ts";
import type { GroupId, MemberId } from "../../core/types.ts";
import { MarkCounter } from "../base/marks.ts";
import { SimRandom } from "../base/prng.ts";
import { hashBytes, TraceHash } from "../base/trace_hash.ts";
import { type SimEvent, VirtualTime } from "../base/virtual_time.ts";
import type { AnyWorkload } from "../base/workload.ts";
import type { InternalSimOptions } from "../options/options.ts";
import type { SimIdleLinks } from "../platform/idle_links.ts";
import { SimNetwork } from "../platform/network.ts";
import {
  type HostNetwork,
  Wiring,
  type WiringParts,
} from "../platform/wiring.ts";
import type { SimHooks, SimParts } from "./context.ts";
import { SimGroup } from "./group.ts";
import { type Cluster, SimHost } from "./host.ts";
import type { SimMember } from "./member.ts";
import type { Problem } from "../../contracts/problems.ts";

/** Ways for a test to observe a run or replace its parts. */
export interface WorldExtras {
  readonly hooks?: SimHooks | undefined;
  readonly parts?: SimParts | undefined;
  readonly onEvent?: ((line: TraceLine) => void) | undefined;
}

/** Lets faults react to what happens to the hosts. */
export interface WorldListener {
  /** Returns true if the sender is a process that the fault itself started. */
  claims?(message: Message): boolean;
  /** Called for each message that a host sends. */
  sees?(message: Message): void;
  hostStarts?(host: SimHost): void;
  hostFailed?(host: SimHost): void;
}

/**
 * Group, id, role, term, commit index, applied index and last index of a
 * member.
 *
 * @internal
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

/**
 * One line of the trace: an event and the state of the members after it.
 *
 * @internal
 */
export interface TraceLine {
  /** Virtual time in milliseconds. */
  readonly at: number;
  /** The event as plain data. */
  readonly event: SimEvent;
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
 * Event budget per member, for each tick and each client request. The busiest
 * correct runs use about a tenth.
 */
const MAX_STEPS = 100;
/** Keeps the event budget above 0 at the start of a run. */
const STEP_ALLOWANCE_TICKS = 500;
/** Maximum latency of a snapshot chunk in the recovery phase. */
const CALM_CHUNK_MS = 5;

export class World implements Cluster {
  readonly options: InternalSimOptions;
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
  readonly problems: Map<string, Problem> = new Map();
  readonly links: SimIdleLinks;
  /** Further kinds of faults that a test lists in `faults.kinds`. */
  readonly customFaults: Map<string, (random: SimRandom) => void> = new Map();
  mayHibernate = true;
  isCalm = false;
  /** Workloads and faults fork their random numbers from this stream. */
  readonly random: SimRandom;
  readonly #listeners: WorldListener[] = [];
  readonly #hash = new TraceHash();
  readonly #codes = new Map<string, number>();
  readonly #onEvent: ((line: TraceLine) => void) | undefined;

  constructor(
    options: InternalSimOptions,
    workload: AnyWorkload,
    { hooks = {}, onEvent, parts = {} }: WorldExtras,
  ) {
    this.options = options;
    this.parts = parts;
    this.workload = workload;
    this.hooks = hooks;
    this.#onEvent = onEvent;
    this.time = new VirtualTime({
      observe: (event) => this.#record(event),
      maxSteps: (timeMs) => this.#maxSteps(timeMs),
    });
    const random = new SimRandom(options.seed).fork("run");
    this.random = random;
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
      chunkMs: () =>
        this.isCalm ? CALM_CHUNK_MS : options.protocol.snapshots.sendMs,
      onSend: (from, envelope) => {
        if (!isForMember(envelope)) return;
        const { message } = envelope;
        if (this.#listeners.some((one) => one.claims?.(message))) return;
        for (const listener of this.#listeners) listener.sees?.(message);
        this.groups[envelope.group - 1]?.sends(from, message);
      },
      onArrival: (packet) => this.groups[packet.group - 1]?.arrives(packet),
    };
    const wiring = new Wiring(wiringParts);
    this.links = wiring.links;
    const { idleMs, realParts } = options.host;
    const newNetwork = realParts && idleMs === 0 ? parts.newNetwork : undefined;
    this.wiring = newNetwork?.(wiringParts) ?? wiring;
    for (let group = 1; group <= options.groups; group++) {
      this.groups.push(
        new SimGroup(group, this, random.fork(`group ${group}`)),
      );
    }
  }

  get electionMs(): number {
    const { clock, core } = this.options;
    return (core.electionTicks ?? DEFAULT_CONFIG.electionTicks) * clock.tickMs;
  }

  /** Digest of all events and of the member states after them. */
  get hash(): string {
    return this.#hash.digest();
  }

  listen(listener: WorldListener): void {
    this.#listeners.push(listener);
  }

  groupOf({ group }: SimMember): SimGroup {
    const found = this.groups[group - 1];
    if (found === undefined) throw new Error(`Unknown group ${group}`);
    return found;
  }

  ensureHost(id: MemberId): SimHost {
    const known = this.hosts.find((host) => host.id === id);
    if (known !== undefined) return known;
    const host = new SimHost(id, this, this.random.fork(`host ${id}`));
    this.hosts.push(host);
    return host;
  }

  crash(host: SimHost): void {
    host.crash();
    for (const group of this.groups) group.lost(host.id);
  }

  hostStarts(host: SimHost): void {
    for (const listener of this.#listeners) listener.hostStarts?.(host);
    this.followAddresses();
  }

  hostFailed(host: SimHost): void {
    if (!host.isUp) return;
    this.marks.hit("stoppedByDisk");
    this.crash(host);
    for (const listener of this.#listeners) listener.hostFailed?.(host);
  }

  followAddresses(): void {
    for (const group of this.groups) group.followAddresses();
  }

  #maxSteps(timeMs: number): number {
    const { clock, groups, members } = this.options;
    const ticks = STEP_ALLOWANCE_TICKS + timeMs / clock.tickMs;
    const requestCount = this.groups.reduce(
      (sum, group) => sum + group.requestCount + group.executions.firingCount,
      0,
    );
    return MAX_STEPS * members * (groups * ticks + requestCount);
  }

  #record(event: SimEvent): void {
    const { host, type } = event;
    const at = this.time.now;
    this.#hash.add(at);
    this.#hash.add(this.#hashEventType(type));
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
    this.#onEvent?.({ at, event: event, states, isPaused });
  }

  #hashEventType(type: string): number {
    const known = this.#codes.get(type);
    if (known !== undefined) return known;
    const code = hashBytes(new TextEncoder().encode(type));
    this.#codes.set(type, code);
    return code;
  }
}
