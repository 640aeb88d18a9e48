/**
 * A member of a group, as the checkers and the fault injector see it. It wraps
 * the production code of a member.
 *
 * @module
 */
import { deriveHistoryId } from "../../codec/history_id.ts";
import type { CoreConfig } from "../../core/config.ts";
import { RawNode } from "../../core/raw_node.ts";
import type { RawNodeOptions } from "../../core/raft.ts";
import type { Ready } from "../../core/ready.ts";
import type { GroupId, LogIndex, MemberId } from "../../core/types.ts";
import type { MachineDisk } from "../base/workload.ts";
import type { Callee } from "../checks/call_deadlines.ts";
import {
  DiskLoss,
  type GroupHandle,
  type LossKind,
  type MemberView,
} from "../checks/member_view.ts";
import type { SimClock } from "../platform/process.ts";
import type { GroupContext } from "./context.ts";
import { GroupDisk, type SimDisk } from "./disk.ts";
import type { WatchedMachine } from "./machine.ts";

/** The host of a member. Only the layers above start and stop hosts. */
export interface MemberHost extends Callee {
  readonly clock: SimClock;
  readonly disk: SimDisk;
  readonly generation: number;
  readonly isRunning: boolean;
}

/** Methods that change a core. */
export const STEPS = [
  "campaign",
  "propose",
  "proposeConfChange",
  "transferLeadership",
  "forgetLeader",
  "reportUnreachable",
  "reportUnsent",
  "persisted",
  "applied",
  "entriesLoaded",
  "loadFailed",
  "readIndex",
  "reportSnapshot",
  "suspectLeader",
  "wake",
] as const;

/** One member of one group. The object is kept when its process restarts. */
export class SimMember implements MemberView {
  readonly id: MemberId;
  readonly group: GroupId;
  readonly host: MemberHost;
  readonly disk: GroupDisk;
  readonly loss: DiskLoss;
  /** Data that the state machine stores on its own disk, if it has one. */
  machineDisk: MachineDisk = new Map();
  /** The most recently created state machine. */
  machine: WatchedMachine | undefined;
  /** Options that the core was started with. */
  config: Partial<CoreConfig> = {};
  /** `undefined` while the process is down. */
  core: RawNode | undefined;
  /** The member's public API; `undefined` until the member has started. */
  handle: GroupHandle | undefined;
  /**
   * Whether the member has stopped permanently, because it was removed or lost
   * its disk.
   */
  isRetired = false;
  /** Whether an operator has deleted the member's data. */
  isDestroyed = false;
  /** The option `recovery.recheck` of the member's next start. */
  recheck: LogIndex | undefined;
  /** Number of reads that clients have started since the last `readIndex`. */
  newReadCount = 0;
  /** When the core last received a message from each member. */
  readonly #heardAt = new Map<MemberId, number>();
  readonly #team: GroupContext;
  /** Tells the host to process the next Ready of the core. */
  #wake: () => void = () => {};

  constructor(host: MemberHost, team: GroupContext) {
    this.id = host.id;
    this.group = team.group;
    this.host = host;
    this.#team = team;
    this.disk = new GroupDisk(team.oracle);
    this.loss = new DiskLoss(this, team.world.marks);
    host.disk.show(team.group, this.disk);
  }

  get generation(): number {
    return this.host.generation;
  }

  get isRunning(): boolean {
    return this.core !== undefined && this.host.isRunning;
  }

  /** Whether the member's lease would now allow it to answer a read. */
  holdsLease(): boolean {
    const { core, handle, host } = this;
    if (core === undefined || handle === undefined) return false;
    if (!host.isRunning || host.process.now() >= core.leaseUntil) return false;
    // Like a read, `status` compares the monotonic clock with the wall clock.
    // It drops the lease if one of them has jumped.
    handle.status();
    return host.process.now() < core.leaseUntil;
  }

  /** Time since the last message from member `id`, on this member's clock. */
  silentMs(id: MemberId): number {
    if (id === this.id) return 0;
    return this.host.process.now() - (this.#heardAt.get(id) ?? -Infinity);
  }

  /** Calls the core directly, which the public API does not allow. */
  act(use: (core: RawNode) => void): void {
    if (this.core === undefined || !this.isRunning) return;
    use(this.core);
    this.#wake();
  }

  /** Called when the disk was replaced while the process was down (H80). */
  lostDisk(kind: LossKind): void {
    this.loss.record(kind, this.#team.oracle.committed.lastIndex);
    this.machineDisk = new Map();
    this.isDestroyed = false;
    this.#team.diskLost(this.id);
  }

  newNode(options: RawNodeOptions, wake: () => void): RawNode {
    const { hooks, marks } = this.#team.world;
    const { id } = options;
    const restored = hooks.onRestore?.(id, options.restored) ??
      options.restored;
    if (restored.lastIndex > 0) {
      marks.hit("restartedWithLog");
      if ((restored.tail[0]?.index ?? Infinity) > 1) {
        marks.hit("restartedFromTail");
      }
    }
    if (restored.grantedTicks !== undefined) marks.hit("leaseDisabled");
    // The host's offer depends on the storage id, which no seed determines.
    const historyId = deriveHistoryId(null, [id, this.#team.world.time.now]);
    const { idleMs, isCrowded } = this.#team.world.options.host;
    const host = isCrowded && idleMs === 0
      ? { isCrowded, now: () => this.host.process.now() }
      : options.host;
    const own = { ...options, historyId, host, restored };
    const core = hooks.createCore?.(own) ?? new RawNode(own);
    this.#watch(core);
    this.core = core;
    this.#wake = wake;
    this.#team.coreStarted(id, core, own);
    return core;
  }

  end(): void {
    this.core = undefined;
    this.handle = undefined;
  }

  /** Runs a check. A violation ends the whole run, not only this member. */
  check(check: () => void): void {
    if (this.host.process.isOver) return;
    try {
      check();
    } catch (error) {
      this.#team.world.time.fail(error);
      throw error;
    }
  }

  /** Lets the oracle observe all calls to a core. */
  #watch(core: RawNode): void {
    for (const name of [...STEPS, "tick", "step"] as const) {
      around(core, name, (run, ..._parameters) => {
        const result = run();
        if (name !== "tick" && name !== "step") this.#team.confUsed(core);
        this.check(() => this.#team.oracle.observe(this, core));
        return result;
      });
    }
    around(core, "step", (step, { from, type }) => {
      // The host can hold back a forwarded proposal long after its arrival.
      if (type !== "propose") this.#heardAt.set(from, this.host.process.now());
      return step();
    });
    around(core, "ready", (ready) => this.#readyTaken(core, ready()));
    this.#watchReads(core);
  }

  #watchReads(core: RawNode): void {
    const { marks } = this.#team.world;
    around(core, "readIndex", (readIndex) => {
      if (this.newReadCount === 0) marks.hit("readRetried");
      this.newReadCount = 0;
      const result = readIndex();
      if (result === "dropped") marks.hit("readDropped");
      return result;
    });
  }

  #readyTaken(core: RawNode, taken: Ready): Ready {
    const { oracle, world: { hooks } } = this.#team;
    const ready = hooks.onReady?.(this.id, taken, core) ?? taken;
    this.check(() => {
      this.#team.readyTaken(this.id, core, ready);
      this.disk.recordWrite(ready);
      oracle.entriesWritten(this, ready.entries);
      oracle.observe(this, core);
    });
    return ready;
  }
}

type WatchedMethod =
  | (typeof STEPS)[number]
  | "dropLease"
  | "hasReady"
  | "ready"
  | "step"
  | "tick";

/**
 * Replaces a method of one core by a wrapper. This also works for cores that a
 * test creates.
 */
export function around<Name extends WatchedMethod>(
  core: RawNode,
  name: Name,
  call: (
    run: () => ReturnType<RawNode[Name]>,
    ...parameters: Parameters<RawNode[Name]>
  ) => ReturnType<RawNode[Name]>,
): void {
  const method = core[name];
  const watched = (...parameters: Parameters<RawNode[Name]>) =>
    call(() => Reflect.apply(method, core, parameters), ...parameters);
  Reflect.set(core, name, watched);
}
