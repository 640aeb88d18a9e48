/**
 * Leadership transfers (thesis §3.10) and the calls that wait for them.
 *
 * @module
 */
import { RaftError, type RaftErrorCode } from "../../contracts/errors.ts";
import type { Message } from "../../core/message.ts";
import type { MemberId } from "../../core/types.ts";
import { noop } from "../../util/tasks.ts";
import type { MemberContext } from "../context/context.ts";
import { PendingCall, PendingCalls, type Wait } from "../calls/pending_call.ts";

/** A voter that could become the leader. */
export interface Successor {
  readonly id: MemberId;
  readonly address: string;
  /** True if this voter could take over immediately. */
  readonly isReady: boolean;
}

/** A call that waits until member `to` is the leader. */
class Transfer extends PendingCall<void> {
  /** The member that the caller has named, if any. */
  readonly target: MemberId | undefined;
  /**
   * The member that will become leader. `null` until the core has started the
   * transfer.
   */
  to: MemberId | null = null;
  /**
   * Deadline for the transfer (on a follower) or for the target to respond (on
   * a leader). `null` until the next tick.
   */
  giveUpAt: number | null = null;
  /** Until then, a leader waits for its tasks to be handed back. */
  handBackUntil = 0;

  constructor(
    target: MemberId | undefined,
    wait: Wait,
    resolve: () => void,
    reject: (error: unknown) => void,
  ) {
    super(wait, resolve, reject);
    this.target = target;
  }
}

/** All unsettled transfers of one member. */
export class Transfers {
  readonly #context: MemberContext;
  readonly #calls = new PendingCalls<Transfer>();

  constructor(context: MemberContext) {
    this.#context = context;
  }

  get pendingCount(): number {
    return this.#calls.count;
  }

  /**
   * Transfers the leadership to `to`. If `to` is omitted, chooses the best
   * successor. Resolves when that member is the leader.
   */
  request(to: MemberId | undefined, wait: Wait): Promise<void> {
    const { clock, electionMs, runner } = this.#context;
    const done = new Promise<void>((resolve, reject) => {
      const transfer = new Transfer(to, wait, resolve, reject);
      transfer.handBackUntil = clock.now() + electionMs / 2;
      this.#calls.add(transfer);
      this.#context.inTurn(() => this.#begin(transfer));
    });
    runner.internals.defined?.handBack(done);
    return done;
  }

  /**
   * Takes over a follower's request for a transfer, which the core would start
   * before the open attempts have ended. Returns false if the core must handle it.
   */
  intercept(message: Message): boolean {
    if (message.type !== "transferLeadership") return false;
    const { clock, core, electionMs, runner } = this.#context;
    const isCurrent = core.role === "leader" && message.term === core.term;
    if (!isCurrent || !runner.internals.defined?.isWorking()) return false;
    const wait = { deadline: clock.now() + 2 * electionMs, signal: undefined };
    // The follower notices a failure by itself.
    this.request(message.target, wait).catch(noop);
    return true;
  }

  /** Address of the leader's host, or `null` if no leader is known. */
  get leaderAddress(): string | null {
    const { core: { leader }, peers } = this.#context;
    return leader === null ? null : peers.addressOf(leader) ?? null;
  }

  /** Returns true if the member at `address` campaigns although the group has a leader. */
  missesLeader(address: string): boolean {
    const { clock, core, electionMs, peers } = this.#context;
    const id = peers.idAt(address);
    return id !== undefined && core.leader !== null && core.leader !== id &&
      peers.lastEntries(clock.now(), electionMs).has(id);
  }

  /**
   * Returns the voters that could lead instead of this member, and whether they
   * could do so immediately. The list is empty if this member does not lead.
   */
  successors(): Successor[] {
    const { core } = this.#context;
    if (core.role !== "leader") return [];
    const canTransfer = core.committedInTerm && this.#calls.count === 0;
    return core.status().progress.flatMap(({ id }) => {
      const address = this.#context.peers.addressOf(id);
      if (id === core.id || !this.#mayLead(id) || address === undefined) {
        return [];
      }
      const isCaughtUp = core.quiesced
        ? !core.absent.includes(id)
        : core.isCaughtUp(id);
      // An idle group is caught up even if its link has stopped carrying data.
      const isReady = canTransfer && isCaughtUp &&
        this.#context.engine.connections.isConnected(address) &&
        !this.#context.upgrades.wouldHandOver(id);
      return [{ id, address, isReady }];
    });
  }

  /**
   * Picks the best successor: a reachable voter with the right release (see
   * `Upgrades`) and the longest log. Ties are broken by group number, to spread
   * a stopping host's groups over the other hosts. Returns `undefined` if there
   * is none, or if this member does not lead.
   *
   * @param except A voter that must not be chosen.
   */
  successor(except?: MemberId): MemberId | undefined {
    const { core, engine, group, peers, upgrades } = this.#context;
    if (core.role !== "leader") return undefined;
    const alive = core.status().progress.filter(({ id }) =>
      id !== core.id && id !== except && this.#context.isAlive(id) &&
      this.#mayLead(id)
    );
    // A member that failed while the group was quiesced still counts as alive.
    const responsive = alive.filter(({ id }) =>
      !engine.connections.isLost(peers.addressOf(id))
    );
    const live = responsive.length > 0 ? responsive : alive;
    const rank = Math.min(...live.map(({ id }) => upgrades.rankOf(id)));
    const able = live.filter(({ id }) => upgrades.rankOf(id) === rank);
    const longest = Math.max(...able.map(({ matchIndex }) => matchIndex));
    const best = able.filter(({ matchIndex }) => matchIndex === longest);
    return best[group % best.length]?.id;
  }

  /** Offers leaderships to the hosts that have just become voters. */
  reportNewVoters(before: readonly MemberId[]): void {
    const { announcer, core, engine } = this.#context;
    // A replay of the log repeats changes that were balanced long ago.
    if (!announcer.isReady) return;
    for (const { address, id } of core.conf.addresses) {
      if (id === core.id || before.includes(id) || !this.#mayLead(id)) continue;
      engine.observer?.voterAdded(address);
    }
  }

  /** Addresses of the voters that can lead, which may include this member. */
  get eligible(): string[] {
    return this.#context.core.conf.addresses
      .filter(({ id }) => this.#mayLead(id)).map(({ address }) => address);
  }

  /** Settles transfers after a change of the role or the leader. */
  leaderChanged(): void {
    const { leader, role } = this.#context.core;
    if (leader === null) return;
    for (const transfer of this.#calls) {
      const { to } = transfer;
      if (to === null) {
        transfer.giveUpAt = null;
        this.#begin(transfer);
      } else if (to === leader) this.#calls.resolve(transfer, undefined);
      else if (role !== "leader") {
        const why = `member ${leader} became leader instead of member ${to}`;
        this.#refuse(transfer, "leadershipLost", why);
      }
    }
  }

  /**
   * Called on every tick. Starts transfers whose targets respond again. Rejects
   * transfers that the core has given up after one election timeout (H113), and
   * those whose deadline has passed.
   */
  tick(now: number): void {
    if (this.#calls.count === 0) return;
    const { core } = this.#context;
    const hasGivenUp = core.role === "leader" &&
      core.status().transferTarget === null;
    for (const transfer of this.#calls) {
      if (transfer.to === null) {
        if (core.role === "leader") this.#retryBegin(transfer, now);
        continue;
      }
      // The target has just won, and `leaderChanged` will settle the call.
      if (transfer.to === core.leader) continue;
      // The leader gives up after one election timeout. It does not notify the
      // follower that sent the request, so a follower waits twice as long.
      transfer.giveUpAt ??= now + 2 * this.#context.electionMs;
      const isOver = core.role === "leader"
        ? hasGivenUp
        : now >= transfer.giveUpAt;
      if (!isOver) continue;
      const why =
        `member ${transfer.to} did not take over within an election timeout`;
      this.#refuse(transfer, "unreachable", why);
    }
    this.#calls.expire(
      now,
      () => refused("timeout", "the deadline passed", core.leader),
    );
  }

  /** Rejects all transfers because the member is stopping. */
  stop(): void {
    this.#calls.stop(() => this.#context.stopError());
  }

  /** Starts a transfer, or waits until a leader is known. */
  #begin(transfer: Transfer): void {
    const { core } = this.#context;
    if (transfer.isSettled || core.leader === null) return;
    const target = transfer.target ?? this.successor();
    if (target === undefined) {
      if (core.role === "leader") {
        const why = "no other voter is reachable";
        return this.#calls.reject(transfer, refused("unreachable", why, null));
      }
      // Wake up, or a quiesced follower would keep redirecting to a dead leader.
      core.wake();
      const why = "only the leader can choose the new leader, so name a member";
      this.#refuse(transfer, "notLeader", why);
    } else if (core.leader === target) {
      this.#calls.resolve(transfer, undefined);
    } else if (!this.#mayLead(target)) {
      const why = `member ${target} is not a voter that can lead`;
      this.#refuse(transfer, "notVoter", why);
    } else if (core.role === "leader" && this.#mustWait(transfer, target)) {
      // `tick` tries again, and the target needs heartbeats to respond to.
      core.wake();
    } else {
      transfer.to = target;
      transfer.giveUpAt = null;
      core.transferLeadership(target);
    }
  }

  /** A transfer blocks writes, including those that end the attempts at timers and tasks. */
  #mustWait({ handBackUntil }: Transfer, target: MemberId): boolean {
    const { clock, runner: { internals } } = this.#context;
    return !this.#context.isAlive(target) ||
      internals.defined?.isWorking() === true && clock.now() < handBackUntil;
  }

  /**
   * Starts a transfer that no longer has to wait. Rejects it if the target
   * has not responded for another election timeout.
   */
  #retryBegin(transfer: Transfer, now: number): void {
    transfer.giveUpAt ??= now + this.#context.electionMs;
    if (now < transfer.giveUpAt) return this.#begin(transfer);
    const why = `member ${transfer.target} does not respond`;
    this.#refuse(transfer, "unreachable", why);
  }

  #refuse(transfer: Transfer, code: RaftErrorCode, why: string): void {
    const { leader } = this.#context.core;
    this.#calls.reject(transfer, refused(code, why, leader));
  }

  #mayLead(id: MemberId): boolean {
    const { voters, witnesses } = this.#context.core.conf;
    return voters.includes(id) && !witnesses.includes(id);
  }
}

function refused(
  code: RaftErrorCode,
  why: string,
  leader: MemberId | null,
): RaftError {
  return new RaftError(code, `Cannot transfer leadership: ${why}`, { leader });
}
