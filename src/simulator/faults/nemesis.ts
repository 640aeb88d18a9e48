/**
 * The fault injector: draws faults and the time at which each fault ends.
 *
 * @module
 */
import type { Message } from "../../core/message.ts";
import type { MemberId } from "../../core/types.ts";
import type { SimRandom } from "../base/prng.ts";
import type { FaultKind } from "../options/options.ts";
import {
  allLinks,
  drawPartition,
  type Link,
  linksOf,
} from "../platform/network.ts";
import type { SimHost } from "../world/host.ts";
import type { World } from "../world/world.ts";
import type { EmptyHosts } from "./empty_hosts.ts";
import { DiskNemesis } from "./lost_disks.ts";

/** Maximum time between two steps of a `swizzle`. */
const SWIZZLE_STEP_MS = 1_500;
/** How much longer a lull is than the usual gap between faults. */
const LULL_FACTOR = 10;
/**
 * Maximum time from the message that triggers an `ambush` fault until the
 * sender crashes or is isolated.
 */
const AMBUSH_MS = 60;
/** Maximum time until a host restarts after a `bounce` or `stopHost` fault. */
const BOUNCE_MS = 150;
/**
 * Maximum duration of a machine hang, as a multiple of the usual fault
 * duration.
 */
const HANG_FACTOR = 3;
/** Fraction of pauses in which the whole server is suspended (H117). */
const SUSPEND_RATE = 0.3;

/**
 * Messages that can trigger an `ambush` fault: vote requests, votes, entries
 * and acknowledgements.
 */
const TRAPS: readonly Message["type"][] = [
  "requestVote",
  "requestVoteResponse",
  "appendEntries",
  "appendEntriesResponse",
];

export class Nemesis {
  readonly #world: World;
  readonly #emptyHosts: EmptyHosts;
  readonly #random: SimRandom;
  readonly #disks: DiskNemesis;
  readonly #faults: Readonly<Record<FaultKind, () => void>> = {
    crash: () => this.#crash(this.#anyHost()),
    crashLeader: () => this.#crash(this.#leader()),
    crashAll: () => {
      this.#world.marks.hit("allCrashed");
      for (const host of this.#world.hosts) this.#kill(host);
    },
    bounce: () => {
      this.#world.marks.hit("bounced");
      this.#bounce(this.#anyHost());
    },
    ambush: () => {
      this.#trap = this.#random.pick(TRAPS);
    },
    duel: () => this.#duel(),
    pause: () => this.#pause(this.#anyHost()),
    pauseLeader: () => this.#pause(this.#leader()),
    partition: () => {
      const shape = this.#random.pick(this.#world.options.faults.shapes);
      this.#world.marks.hit(`partition:${shape}`);
      this.#cut(drawPartition(shape, this.#ids, this.#random));
    },
    isolateLeader: () => this.#isolate(this.#leader()),
    swizzle: () => this.#swizzle(),
    clog: () => this.#clog(),
    slowDisk: () => {
      const { disk } = this.#anyHost();
      disk.slowness = this.#random.between(2, 50);
      this.#later("healDisk", () => disk.heal());
    },
    // No operation completes or fails until the disk is healed (H20).
    hangDisk: () => {
      const { disk } = this.#leader() ?? this.#anyHost();
      this.#world.marks.hit("diskHung");
      disk.hang();
      this.#later("healDisk", () => disk.heal());
    },
    hangMachine: () => {
      const group = this.#random.pick(this.#world.groups);
      const leader = this.#random.chance(0.7) ? group.leader() : undefined;
      const { machine } = leader ?? this.#random.pick(group.members);
      machine?.hang();
      // The stall timeout of a machine is much longer than that of a disk.
      const mostMs = HANG_FACTOR * this.#world.options.faults.lastMs;
      const delayMs = this.#random.below(mostMs + 1);
      this.#after(delayMs, "healMachine", () => machine?.heal());
    },
    failDisk: () => {
      this.#anyHost().disk.willFail = true;
    },
    rot: () => this.#disks.rot(this.#anyHost()),
    emptyDisk: () => this.#disks.replace(this.#anyHost()),
    olderDisk: () => this.#disks.copy(this.#anyHost()),
    unmountDisks: () => {
      for (const id of this.#emptyHosts.unmount()) {
        this.#later("mount", () => this.#world.ensureHost(id).start());
      }
    },
    extendMembers: () => {
      const emptyHosts = this.#emptyHosts;
      emptyHosts.extendList();
      this.#later("endAdded", () => emptyHosts.endAdded());
    },
    stepClock: () => {
      const { clock } = this.#anyHost();
      this.#world.marks.hit("wallClockStepped");
      const reach = this.#random.pick([100, 10_000, 86_400_000]);
      clock.step(this.#random.between(-reach, reach));
    },
    lossBurst: () => {
      const { network } = this.#world;
      network.burstRate = this.#random.between(200, 900) / 1000;
      this.#later("endBurst", () => {
        network.burstRate = 0;
      });
    },
    stopHost: () => {
      const host = this.#anyHost();
      this.#expect(host.stop().then(() => this.#restart(host, BOUNCE_MS)));
    },
    stopGroup: () => {
      const { members } = this.#random.pick(this.#world.groups);
      const member = this.#random.pick(members);
      this.#expect(this.#world.ensureHost(member.id).restartMember(member));
    },
  };
  #isStopped = false;
  /** Type of the message that triggers the pending `ambush` fault. */
  #trap: Message["type"] | undefined;

  constructor(world: World, emptyHosts: EmptyHosts, random: SimRandom) {
    this.#world = world;
    this.#emptyHosts = emptyHosts;
    world.listen({
      sees: (message) => this.#sees(message),
      hostFailed: (host) => this.#hostFailed(host),
    });
    this.#random = random;
    const after = (delayMs: number, type: string, action: () => void) =>
      this.#after(delayMs, type, action);
    this.#disks = new DiskNemesis(world, random.fork("disks"), after);
  }

  start(): void {
    const { gapMs, kinds, lullRate } = this.#world.options.faults;
    if (kinds.length === 0) return;
    const stretch = this.#random.chance(lullRate) ? LULL_FACTOR : 1;
    const kind = this.#random.pick(kinds);
    this.#after(stretch * this.#random.below(gapMs + 1), kind, () => {
      (this.#world.customFaults.get(kind) ?? this.#faults[kind])(this.#random);
      this.start();
    });
  }

  /**
   * Stops injecting faults. Active faults stay, because their scheduled repairs
   * are canceled too.
   */
  stop(): void {
    this.#isStopped = true;
    this.#trap = undefined;
  }

  /**
   * Called when a message is sent. If the message triggers the pending `ambush`
   * fault, the sender crashes or is isolated.
   */
  #sees(message: Message): void {
    if (message.type !== this.#trap || !triggersAmbush(message)) return;
    this.#trap = undefined;
    this.#world.marks.hit("ambushed");
    const host = this.#world.hosts.find(({ id }) => id === message.from);
    const isCrash = this.#random.chance(0.7);
    this.#after(this.#random.below(AMBUSH_MS), "ambushed", () => {
      if (isCrash) this.#bounce(host);
      else this.#isolate(host);
    });
  }

  /**
   * Called when a host has stopped because of its disk. Restarts the host after
   * a while.
   */
  #hostFailed(host: SimHost): void {
    this.#restart(host, this.#world.options.faults.lastMs);
  }

  get #ids(): MemberId[] {
    return this.#world.hosts.map(({ id }) => id);
  }

  #crash(host: SimHost | undefined): void {
    const { hosts, options } = this.#world;
    const down = hosts.filter(({ isRunning }) => !isRunning).length;
    if (host === undefined || down >= options.faults.maxDownCount) return;
    this.#kill(host);
  }

  #kill(host: SimHost): void {
    if (!host.isUp) return;
    this.#world.crash(host);
    this.#later("restart", () => host.start());
  }

  /** Crashes a host and restarts it before other members notice. */
  #bounce(host: SimHost | undefined): void {
    if (host === undefined || !host.isUp) return;
    this.#world.crash(host);
    const delay = this.#random.below(BOUNCE_MS);
    this.#after(delay, "restart", () => host.start());
  }

  /** Restarts a host after a delay, even if the faults have ended by then. */
  #restart(host: SimHost, mostMs: number): void {
    const delay = this.#random.below(mostMs + 1);
    const about = "restart";
    this.#world.time.later(delay, { type: "fault", about }, () => host.start());
  }

  #duel(): void {
    this.#world.marks.hit("duelled");
    const { members } = this.#random.pick(this.#world.groups);
    const count = this.#random.between(1, 3);
    for (const member of this.#random.shuffle(members).slice(0, count)) {
      member.act((core) => core.campaign());
    }
  }

  #pause(host: SimHost | undefined): void {
    if (host === undefined || !host.isRunning) return;
    if (this.#random.chance(SUSPEND_RATE)) host.suspend();
    else host.pause();
    this.#later("resume", () => {
      host.resume();
      const isOvertaken = [...host.members.values()].some(({ core, group }) =>
        core?.role === "leader" &&
        (this.#world.groups[group - 1]?.oracle.newestTerm ?? 0) > core.term
      );
      if (isOvertaken) this.#world.marks.hit("pausedLeaderReplaced");
    });
  }

  #isolate(host: SimHost | undefined): void {
    if (host === undefined) return;
    this.#world.marks.hit("isolatedLeader");
    this.#cut(linksOf(host.id, this.#ids));
  }

  #cut(links: readonly Link[]): void {
    const { network } = this.#world;
    network.cut(links);
    this.#later("heal", () => network.heal(links));
  }

  /** Cuts hosts off one by one and reconnects them in another order. */
  #swizzle(): void {
    const { marks, network } = this.#world;
    marks.hit("swizzled");
    const random = this.#random;
    const count = random.between(1, this.#ids.length);
    const some = random.shuffle(this.#ids).slice(0, count);
    let delay = 0;
    for (const id of some) {
      const links = linksOf(id, this.#ids);
      this.#after(delay, "cut", () => network.cut(links));
      delay += random.below(SWIZZLE_STEP_MS);
    }
    for (const id of random.shuffle(some)) {
      const links = linksOf(id, this.#ids);
      delay += random.below(SWIZZLE_STEP_MS);
      this.#after(delay, "heal", () => network.heal(links));
    }
  }

  #clog(): void {
    const { network, options, time } = this.#world;
    const until = time.now + this.#random.below(options.faults.lastMs);
    for (const link of allLinks(this.#ids)) {
      if (this.#random.chance(0.3)) network.clog(link, until);
    }
  }

  #anyHost(): SimHost {
    return this.#random.pick(this.#world.hosts);
  }

  /** The host of the leader of a random group, if this group has a leader. */
  #leader(): SimHost | undefined {
    const leader = this.#random.pick(this.#world.groups).leader();
    return leader && this.#world.ensureHost(leader.id);
  }

  #expect(work: Promise<void>): void {
    work.catch((error) => this.#world.time.fail(error));
  }

  #later(type: string, repair: () => void): void {
    const { lastMs } = this.#world.options.faults;
    this.#after(this.#random.below(lastMs + 1), type, repair);
  }

  #after(delayMs: number, type: string, action: () => void): void {
    this.#world.time.later(delayMs, { type: "fault", about: type }, () => {
      if (!this.#isStopped) action();
    });
  }
}

/**
 * Returns false for refused votes, appends without entries, and responses that
 * acknowledge no entries.
 */
function triggersAmbush(message: Message): boolean {
  switch (message.type) {
    case "requestVoteResponse":
      return !message.reject;
    case "appendEntriesResponse":
      return !message.reject && message.index > 0;
    case "appendEntries":
      return message.entries.length > 0;
    default:
      return true;
  }
}
