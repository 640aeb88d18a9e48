/**
 * Runs the production autopilot on the members of a group, and checks each
 * change that it requests.
 *
 * @module
 */
import { isRaftError } from "../../contracts/errors.ts";
import type { GroupStatus } from "../../contracts/status.ts";
import type { MemberId } from "../../core/types.ts";
import { type AutopilotGroup, runAutopilot } from "../../host/autopilot.ts";
import {
  type MembershipChange,
  toConfChange,
  toSteps,
} from "../../host/membership/membership_change.ts";
import type { Clock } from "../../util/clock.ts";
import { Violation } from "../base/violation.ts";
import { rolesAfter } from "../checks/conf_model.ts";
import type { GroupHandle } from "../checks/member_view.ts";
import type { SimGroup } from "../world/group.ts";
import type { SimMember } from "../world/member.ts";

/** The autopilot's target number of voters. */
const VOTERS = 3;
/** The shortest time that the autopilot accepts. */
const AUTOPILOT_MS = 10_000;
/**
 * Speeds up the autopilot's clock, so that it gives up on a member after two
 * seconds of silence. That happens often even in a short run.
 */
const SPEED = 5;
const GONE_MS = AUTOPILOT_MS / SPEED;

export class Autopilots {
  readonly #group: SimGroup;
  readonly #stopping = new AbortController();

  constructor(group: SimGroup) {
    this.#group = group;
    group.listen({ started: (member, handle) => this.#run(member, handle) });
  }

  /** Runs the autopilot on a member that has just started. */
  #run(member: SimMember, handle: GroupHandle): void {
    const { marks, options, time } = this.#group;
    const { signal } = this.#stopping;
    if (!options.protocol.autopilot || signal.aborted) return;
    const group: AutopilotGroup = {
      barrier: () => handle.barrier({ signal }),
      status: () => readScaledStatus(handle),
      whileLeading: (work, options) => handle.whileLeading(work, options),
      changeMembership: async (change, options) => {
        this.#check(member, handle, change);
        const changing = this.#group.changing(
          change,
          () => handle.changeMembership(change, { ...options, signal }),
        );
        changing.catch((error) => {
          if (!isRaftError(error) && error !== signal.reason) time.fail(error);
        });
        return await changing;
      },
    };
    runAutopilot(group, {
      voters: VOTERS,
      goneMs: AUTOPILOT_MS,
      clock: speedUpClock(member.host.process),
      signal,
      onEvent({ change: { remove = [] }, type }) {
        if (type === "blocked") marks.hit("autopilotBlocked");
        if (type !== "changed") return;
        marks.hit(remove.length > 0 ? "autopilotRemoved" : "autopilotPromoted");
      },
    }).catch((error) => time.fail(error));
  }

  stop(): void {
    this.#stopping.abort(new Error("The autopilots have stopped"));
  }

  /**
   * Checks a change before the leader gets it.
   *
   * @throws {Error} If the group would depend on a host that the simulator has
   * damaged permanently. The autopilot cannot know about this damage, so the
   * simulator rejects the change, as if an operator had interfered.
   */
  #check(
    leader: SimMember,
    handle: GroupHandle,
    change: MembershipChange,
  ): void {
    const { conf, members } = handle.status();
    const { promote = [], remove = [] } = change;
    const planned = toConfChange(toSteps(change), conf, {});
    const { length: left } = rolesAfter(conf, planned).voters;
    const hasLostLog = (id: MemberId) =>
      members.some((member) => member.id === id && member.lostLog);
    const isRight = remove.length < 2 &&
      remove.every((id) => leader.silentMs(id) >= GONE_MS || hasLostLog(id)) &&
      promote.every((id) => leader.silentMs(id) < GONE_MS / 2) &&
      left >= Math.min(conf.voters.length, VOTERS);
    if (!isRight) {
      const silence = [...promote, ...remove].map((id) =>
        `member ${id} was silent for ${leader.silentMs(id)} ms`
      );
      const what =
        `The autopilot of member ${leader.id} promotes [${promote}] and removes [${remove}], which leaves ${left} of ${conf.voters.length} voters; ${
          silence.join(", ")
        }`;
      this.#group.time.fail(new Violation("autopilot", what));
    }
    if (this.#group.costsQuorum(conf, planned)) {
      throw new Error("An operator interfered");
    }
  }
}

/** Returns the clock of a process, accelerated by the factor `SPEED`. */
function speedUpClock(process: Clock): Clock {
  return {
    now: () => SPEED * process.now(),
    wallNow: () => SPEED * process.wallNow(),
    random: () => process.random(),
    setTimer: (callback, ms) =>
      process.setTimer(callback, Math.ceil(ms / SPEED)),
    clearTimer: (timer) => process.clearTimer(timer),
    schedule: (callback) => process.schedule(callback),
  };
}

/** Returns a member's status, with `lastContactMs` multiplied by `SPEED`. */
function readScaledStatus(handle: GroupHandle): GroupStatus {
  const status = handle.status();
  const members = status.members.map((member) => {
    const { lastContactMs: ms } = member;
    return { ...member, lastContactMs: ms === null ? null : SPEED * ms };
  });
  return { ...status, members };
}
