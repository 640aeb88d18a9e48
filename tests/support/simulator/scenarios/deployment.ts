/**
 * Production hosts that run a whole program on the simulated disks, network and
 * clocks. Unlike a `World`, a deployment does not know which groups and members
 * exist: the program decides that, and a scenario checks what it can observe.
 *
 * @module
 */
import { copyEnvelope } from "../../../../src/contracts/envelopes.ts";
import type { TransportHandler } from "../../../../src/contracts/transport.ts";
import {
  isRaftError,
  type RaftErrorCode,
} from "../../../../src/contracts/errors.ts";
import type { StopReason } from "../../../../src/contracts/status.ts";
import type { Storage } from "../../../../src/contracts/storage.ts";
import { RawNode } from "../../../../src/core/raw_node.ts";
import {
  SHARED_LIMITS,
  unmarkedWork,
} from "../../../../src/simulator/world/host.ts";
import { LocalHost } from "../../../../src/host/local_host.ts";
import { parseHostOptions } from "../../../../src/host/settings.ts";
import { MachineRunner } from "../../../../src/rsm/machine_runner.ts";
import { MarkCounter } from "../../../../src/simulator/base/marks.ts";
import { SimRandom } from "../../../../src/simulator/base/prng.ts";
import { TraceHash } from "../../../../src/simulator/base/trace_hash.ts";
import {
  type CheckName,
  fail,
} from "../../../../src/simulator/base/violation.ts";
import { VirtualTime } from "../../../../src/simulator/base/virtual_time.ts";
import type { InternalSimOptions } from "../../../../src/simulator/options/options.ts";
import {
  CALM_NETWORK,
  SimNetwork,
} from "../../../../src/simulator/platform/network.ts";
import {
  SimClock,
  SimProcess,
} from "../../../../src/simulator/platform/process.ts";
import {
  addressOf,
  type HostNetwork,
  Wiring,
  type WiringParts,
} from "../../../../src/simulator/platform/wiring.ts";
import type { SimParts } from "../../../../src/simulator/world/context.ts";
import { SimDisk } from "../../../../src/simulator/world/disk.ts";
import type { ScenarioMark } from "../marks.ts";

/**
 * What each process does after it has started its host. An error ends the run,
 * unless the disk or a stop has caused it.
 */
export type Program = (server: Server, host: LocalHost) => Promise<void>;

/** How a call in a process has ended. */
export type Outcome<T> =
  | { readonly type: "ok"; readonly value: T }
  | { readonly type: "failed"; readonly error: unknown }
  /** The process has ended or hangs. */
  | { readonly type: "lost" };

/** More events per virtual millisecond than this indicate a message storm. */
const MAX_STEPS_PER_MS = 50;
const STEP_ALLOWANCE = 100_000;
/** Polling interval for conditions. */
const CHECK_MS = 100;
/** Longest time until a supervisor restarts a process whose disk has failed. */
const RESTART_MS = 1_000;
/** Maximum delay of a duplicated request. */
const REPLAY_MS = 20_000;
/** Why members stop if no disk has failed. */
const PLANNED: readonly RaftErrorCode[] = [
  "stopped",
  "removed",
  "replacedDisk",
  "stranded",
];

export class Deployment {
  readonly options: InternalSimOptions;
  readonly parts: SimParts;
  readonly marks: MarkCounter<ScenarioMark> = new MarkCounter();
  readonly time: VirtualTime;
  readonly network: SimNetwork;
  readonly wiring: HostNetwork;
  /** Scenarios and faults fork their random numbers from this stream. */
  readonly random: SimRandom;
  readonly program: Program;
  readonly servers: Server[] = [];
  /** Whether the phase with faults is over. */
  isCalm = false;
  /** See `HostTuning.spreadLeaders`. */
  spreadLeaders = true;
  /** The quota of each host. The default would depend on the computer's memory. */
  maxStateBytes: number = 2 ** 50;
  /** If set, replaces the limits that the groups of a host share. */
  sharedBytes: number | undefined;
  /** Returns true if the program has a reason for an unplanned stop. */
  mayStop: ((reason: StopReason, server: Server) => boolean) | undefined;
  /** Called after each event of a server. If it throws, the run fails. */
  afterEvent: ((server: Server) => void) | undefined;
  /** Looks up a DNS name for a server. */
  resolve: ((server: Server) => Promise<readonly string[]>) | undefined;
  readonly #hash = new TraceHash();
  #userCount = 0;

  constructor(options: InternalSimOptions, parts: SimParts, program: Program) {
    this.options = options;
    this.parts = options.host.realParts ? parts : {};
    this.program = program;
    const time = this.time = new VirtualTime({
      observe: ({ host = 0, type }) => {
        for (const part of [time.now, host, type.length]) this.#hash.add(part);
        const server = this.servers[host - 1];
        if (server !== undefined) this.afterEvent?.(server);
      },
      maxSteps: (timeMs) => STEP_ALLOWANCE + MAX_STEPS_PER_MS * timeMs,
    });
    const random = this.random = new SimRandom(options.seed).fork("deployment");
    const { marks } = this;
    const network = this.network = new SimNetwork({
      options: options.network,
      random: random.fork("network"),
      marks,
      deliver: (delayMs, packet) => wiring.deliver(delayMs, packet),
    });
    const wiringParts: WiringParts = {
      marks,
      network,
      options,
      time,
      random: random.fork("wiring"),
      chunkMs: () => this.isCalm ? 1 : options.protocol.snapshots.sendMs,
      onSend: () => {},
      onArrival: () => {},
    };
    const wiring = new Wiring(wiringParts);
    const newNetwork = options.host.idleMs === 0
      ? this.parts.newNetwork
      : undefined;
    this.wiring = newNetwork?.(wiringParts) ?? wiring;
  }

  /** Digest of all events. */
  get hash(): string {
    return this.#hash.digest();
  }

  /** Adds a server with an empty disk. It is down until its `start`. */
  addServer(): Server {
    const server = new Server(this.servers.length + 1, this);
    this.servers.push(server);
    return server;
  }

  /** Runs an actor, such as a client. If it throws, the run fails. */
  spawn(actor: () => Promise<void>): void {
    actor().catch((error) => this.time.fail(error));
  }

  /** Like `spawn`, for a client or an operator that has to end. */
  spawnUser(actor: () => Promise<void>): void {
    this.#userCount++;
    this.spawn(() => actor().finally(() => this.#userCount--));
  }

  /** Returns `reason` while an actor of `spawnUser` runs, and else `null`. */
  busy(reason: string): string | null {
    return this.#userCount > 0 ? reason : null;
  }

  sleep(ms: number): Promise<void> {
    return new Promise((resolve) =>
      this.time.later(ms, { type: "actor" }, resolve)
    );
  }

  /** Ends all faults, and starts all servers that are not retired. */
  calm(): void {
    this.isCalm = true;
    this.network.calm(CALM_NETWORK);
    for (const server of this.servers) {
      server.disk.heal();
      server.process.resume();
      server.start();
    }
  }

  /**
   * Runs events until `obstacle` returns `null`.
   *
   * @throws {Violation} With the last result of `obstacle`, after `limitMs`.
   */
  async runUntil(
    check: CheckName,
    limitMs: number,
    obstacle: () => string | null,
  ): Promise<void> {
    const deadline = this.time.now + limitMs;
    for (let reason = obstacle(); reason !== null; reason = obstacle()) {
      if (this.time.now >= deadline) {
        fail(check, `After ${limitMs} ms without faults, ${reason}`);
      }
      await this.time.runUntil(this.time.now + CHECK_MS);
    }
  }
}

/** A computer with a disk and an address. It outlives its processes. */
export class Server {
  /** Number of the server in the network. It is not the id of a member. */
  readonly number: number;
  readonly address: string;
  readonly clock: SimClock;
  readonly disk: SimDisk;
  /** The current process, or the last one if the server is down. */
  process: SimProcess;
  /** The host of the current process, once it has started. */
  host: LocalHost | undefined;
  /** If true, the server does not start again. */
  isRetired = false;
  cluster = "simulation";
  /** The `deployment` option of its hosts, if that differs from `cluster`. */
  deploymentName: string | undefined;
  readonly #deployment: Deployment;
  readonly #random: SimRandom;
  #generation = 0;
  #stopping: SimProcess | undefined;
  #handler: TransportHandler | undefined;

  constructor(number: number, deployment: Deployment) {
    const { marks, options, parts, random, time } = deployment;
    this.number = number;
    this.address = addressOf(number);
    this.#deployment = deployment;
    this.#random = random.fork(`server ${number}`);
    this.clock = new SimClock(options.clock.rates[number - 1] ?? 1);
    this.disk = new SimDisk({
      host: number,
      time,
      options: options.disk,
      random: this.#random.fork("disk"),
      marks,
      tailBytes: options.host.restoreTailBytes,
      isCalm: () => deployment.isCalm,
      newContent: parts.newDiskContent,
    });
    this.process = this.#newProcess();
    this.process.kill();
  }

  get isUp(): boolean {
    return !this.process.isOver;
  }

  /** True while the current process shuts down gracefully. */
  get isStopping(): boolean {
    return this.#stopping === this.process;
  }

  /** Shuts the host down gracefully. Call it in the process. */
  async stopHost(): Promise<void> {
    this.#stopping = this.process;
    await this.host?.stop();
  }

  /** Opens the disk for a tool, while the server is down. End with `disk.crash`. */
  openDisk(): Storage {
    this.disk.heal();
    return this.disk.open(this.#newProcess());
  }

  start(): void {
    if (this.isUp || this.isRetired) return;
    this.#generation++;
    const process = this.process = this.#newProcess();
    this.#run(process).catch((error) => {
      if (process.isOver || isRaftError(error, "stopped")) return;
      if (isRaftError(error, "storageFailed")) this.restart();
      else this.#deployment.time.fail(error);
    });
  }

  /** Kills the process. The disk loses what was not flushed. */
  crash(): void {
    if (!this.isUp) return;
    this.#generation++;
    this.process.kill();
    this.host = undefined;
    this.disk.crash();
    this.#deployment.wiring.crashed(this.number);
  }

  /** Kills the process, and starts another one soon, as a supervisor does. */
  restart(): void {
    this.crash();
    void this.#deployment.sleep(this.#random.below(RESTART_MS))
      .then(() => this.start());
  }

  /** Kills the process, and replaces the disk by an empty one. */
  wipe(): void {
    this.crash();
    this.disk.replace();
  }

  /** Makes a call in the process, and waits at most `limitMs` for its end. */
  call<T>(limitMs: number, work: () => Promise<T>): Promise<Outcome<T>> {
    const { process } = this;
    return new Promise((resolve) => {
      void this.#deployment.sleep(limitMs).then(() =>
        resolve({ type: "lost" })
      );
      process.outside(process.run(work)).then(
        (value) => resolve({ type: "ok", value }),
        (error) => resolve({ type: "failed", error }),
      );
    });
  }

  async #run(process: SimProcess): Promise<void> {
    const { options, program, resolve, spreadLeaders, wiring } =
      this.#deployment;
    const { maxStateBytes, sharedBytes } = this.#deployment;
    const transport = wiring.transport(this.number, process);
    if (resolve) {
      transport.resolve = (name) =>
        this.#deployment.servers.some(({ address }) => address === name)
          ? Promise.resolve([name])
          : process.outside(resolve(this));
    }
    const start = transport.start.bind(transport);
    transport.start = (own, handler) => start(own, this.#replaying(handler));
    const host = await LocalHost.start(
      parseHostOptions({
        deployment: this.deploymentName ?? this.cluster,
        address: this.address,
        storage: this.disk.open(process),
        transport,
        clock: process,
        log: false,
        limits: { maxStateBytes },
        tuning: { tickMs: options.clock.tickMs, spreadLeaders },
      }),
      {},
      {
        adjustLimits: (limits) => {
          if (sharedBytes === undefined) return;
          for (const name of SHARED_LIMITS) limits[name].fix(sharedBytes);
        },
        onUnmarkedWork: (group, work) => {
          if (process.isOver) return;
          this.#deployment.time.fail(unmarkedWork(this.number, group, work));
        },
        newNode: (_, options) => new RawNode(options),
        newRunner: (machine) => new MachineRunner(machine),
      },
    );
    if (process.isOver) return;
    this.host = host;
    void this.#supervise(host, process);
    await program(this, host);
  }

  /**
   * Delivers some requests of other hosts again much later, even to the next
   * process. The network alone never does that.
   */
  #replaying(handler: TransportHandler): TransportHandler {
    const deployment = this.#deployment;
    const { duplicateRate } = deployment.options.network;
    this.#handler = handler;
    return {
      receive: (address, envelopes, storageId) => {
        for (const envelope of envelopes) {
          const { message } = envelope;
          if (message.type !== "host" || message.kind !== "request") continue;
          if (!this.#random.chance(Math.min(1, 2 * duplicateRate))) continue;
          const copy = copyEnvelope(envelope);
          const delayMs = this.#random.below(REPLAY_MS);
          deployment.time.later(delayMs, { type: "replay" }, () => {
            if (deployment.isCalm || this.host === undefined) return;
            this.process.enter(() =>
              this.#handler?.receive(address, [copy], storageId)
            );
          });
        }
        handler.receive(address, envelopes, storageId);
      },
      ...handler.snapshot && { snapshot: handler.snapshot.bind(handler) },
      ...handler.refused && { refused: handler.refused.bind(handler) },
      peerState: handler.peerState.bind(handler),
    };
  }

  async #supervise(host: LocalHost, process: SimProcess): Promise<void> {
    for await (const event of host.events()) {
      if (process.isOver) return;
      if (event.type !== "stopped") continue;
      const { cause, code, message } = event.reason;
      if (code === "storageFailed") return this.restart();
      if (PLANNED.includes(code)) continue;
      if (this.#deployment.mayStop?.(event.reason, this)) continue;
      const who = `Member ${event.id} of group ${event.group}`;
      this.#deployment.time.fail(
        new Error(`${who} stopped: ${code}: ${message}`, { cause }),
      );
    }
  }

  #newProcess(): SimProcess {
    const { options: { clock, host }, time } = this.#deployment;
    return new SimProcess({
      host: this.number,
      generation: this.#generation,
      time,
      clock: this.clock,
      random: this.#random.fork("process"),
      turnMs: host.turnMs,
      jitterMs: clock.jitterMs,
      roundsDown: clock.roundsDown,
    });
  }
}
