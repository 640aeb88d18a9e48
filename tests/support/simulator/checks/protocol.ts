/**
 * Attaches the checks of the protocol to a run. They test only Balsa itself, so
 * the published `simulate` does not have them.
 *
 * @module
 */
import { isRaftError } from "../../../../src/contracts/errors.ts";
import { DEFAULT_CONFIG } from "../../../../src/core/config.ts";
import type { Message } from "../../../../src/core/message.ts";
import type { RawNodeOptions } from "../../../../src/core/raft.ts";
import type { RawNode } from "../../../../src/core/raw_node.ts";
import type { Ready } from "../../../../src/core/ready.ts";
import type { MemberId } from "../../../../src/core/types.ts";
import {
  type MembershipChange,
  toSteps,
} from "../../../../src/host/membership/membership_change.ts";
import type { CheckName } from "../../../../src/simulator/base/violation.ts";
import {
  drawPublicOptions,
  type SimResult,
  type SimulateOptions,
  simulateWith,
} from "../../../../src/simulator/simulate.ts";
import type { Simulation } from "../../../../src/simulator/simulation.ts";
import type {
  GroupListener,
  SimGroup,
} from "../../../../src/simulator/world/group.ts";
import {
  around,
  type SimMember,
  STEPS,
} from "../../../../src/simulator/world/member.ts";
import { ChangeChecks } from "./conf_checks.ts";
import { LeaseGrants } from "./lease_grants.ts";
import { MemberChecks, ReadChecks } from "./member_checks.ts";
import { checkCounted, checkHeard, MessageChecks } from "./message_checks.ts";
import { RaftChecks } from "./raft_checks.ts";

/**
 * Election timeouts within which a leader must step down after losing its vote.
 */
const HAND_OVER_TIMEOUTS = 5;

/**
 * Call it before the run.
 *
 * @param mute Checks to disable, to find out whether others detect the same bug.
 */
export function checkProtocol(
  world: Simulation,
  mute: readonly CheckName[] = [],
): readonly ProtocolChecks[] {
  return world.groups.map((group) => {
    const checks = new ProtocolChecks(group, mute);
    group.listen(checks);
    world.finalChecks.push(() => Promise.resolve(checks.changes.check()));
    return checks;
  });
}

/** Like the published `simulate`, with the checks of the protocol. */
export function simulateChecked<C, R, Q, A, Machine = unknown, Upgrade = never>(
  options: SimulateOptions<C, R, Q, A, Machine, Upgrade>,
): Promise<SimResult> {
  return simulateWith({ addActors: checkProtocol }, options, drawPublicOptions);
}

/** Passes the events of one group to its checkers. */
export class ProtocolChecks implements GroupListener {
  readonly group: SimGroup;
  readonly raft: RaftChecks;
  readonly changes: ChangeChecks;
  readonly #members: MemberChecks;
  readonly #messages: MessageChecks;
  readonly #reads = new Map<MemberId, ReadChecks>();
  readonly #grants = new Map<MemberId, LeaseGrants>();

  constructor(group: SimGroup, mute: readonly CheckName[]) {
    const { marks, members, options, oracle, time } = group;
    const { electionTicks = DEFAULT_CONFIG.electionTicks } = options.core;
    const handOverTicks = HAND_OVER_TIMEOUTS * electionTicks;
    const raft = new RaftChecks({
      members,
      oracle,
      marks,
      handOverTicks,
      mute,
    });
    this.group = group;
    this.raft = raft;
    this.changes = new ChangeChecks(oracle.committed);
    this.#members = new MemberChecks({ options, members, raft, marks, time });
    this.#messages = new MessageChecks(raft, members);
  }

  coreStarted(id: MemberId, core: RawNode, options: RawNodeOptions): void {
    const member = this.#memberOf(id);
    this.#watchSteps(member, core);
    this.#watchMessages(member, core);
    this.#watchReadys(member, core);
    member.check(() => {
      this.#grantsOf(id).checkStart(options, this.group.time.now);
      this.raft.started(member, core);
      this.#members.stepped(member, core);
    });
  }

  readyTaken(id: MemberId, core: RawNode, ready: Ready): void {
    this.#members.readyTaken(this.#memberOf(id), core, ready);
    for (const read of ready.readStates) {
      this.#readsOf(id).confirmed(core, read);
    }
  }

  sent(from: MemberId, message: Message): void {
    try {
      this.#messages.check(this.#memberOf(from), message);
    } catch (error) {
      this.group.time.fail(error);
    }
  }

  diskLost(id: MemberId): void {
    this.#grants.delete(id);
    this.raft.voteRegister.forget(id);
  }

  changeRequested(change: MembershipChange, outcome?: Promise<unknown>): void {
    const count = this.changes.requested(toSteps(change));
    outcome?.catch((error) => {
      if (isRaftError(error) && error.outcome === "notAppended") {
        this.changes.notAppended(count);
      }
    });
  }

  #watchSteps(member: SimMember, core: RawNode): void {
    for (const name of STEPS) {
      around(core, name, (run, ..._parameters) => {
        const result = run();
        member.check(() => this.#members.stepped(member, core));
        return result;
      });
    }
    around(core, "tick", (tick) => {
      const before = { lastIndex: core.lastIndex, quiesced: core.quiesced };
      tick();
      member.check(() => this.#members.ticked(member, core, before));
    });
    around(core, "readIndex", (readIndex, context) => {
      this.#readsOf(member.id).asks(context);
      return readIndex();
    });
  }

  #watchMessages(member: SimMember, core: RawNode): void {
    const { members, oracle } = this.group;
    around(core, "step", (step, message) => {
      member.check(() => {
        // The core ignores a late vote of an earlier campaign.
        const isCounted = message.type === "requestVoteResponse" &&
          !message.reject && core.role === "candidate" &&
          core.term === message.term;
        if (isCounted) checkCounted(members, oracle.committed, message);
        this.#members.hears(message);
      });
      const result = step();
      member.check(() => {
        checkHeard(core, message);
        this.#members.heard(core, message);
        this.#members.stepped(member, core);
      });
      return result;
    });
  }

  #watchReadys(member: SimMember, core: RawNode): void {
    let hasHandedOut = false;
    around(core, "hasReady", (hasReady) => {
      const isReady = hasReady();
      if (!isReady && hasHandedOut) {
        member.check(() => this.raft.readysDrained(member, core));
      }
      hasHandedOut &&= isReady;
      return isReady;
    });
    around(core, "ready", (ready) => {
      hasHandedOut = true;
      const taken = ready();
      this.#grantsOf(member.id).record(taken, this.group.time.now);
      member.check(() => this.raft.observe(member, core));
      return taken;
    });
  }

  #memberOf(id: MemberId): SimMember {
    const member = this.group.memberOf(id);
    if (member === undefined) throw new RangeError(`Unknown member ${id}`);
    return member;
  }

  #readsOf(id: MemberId): ReadChecks {
    return this.#reads.getOrInsertComputed(id, () => new ReadChecks(this.raft));
  }

  #grantsOf(id: MemberId): LeaseGrants {
    return this.#grants.getOrInsertComputed(id, () => new LeaseGrants());
  }
}
