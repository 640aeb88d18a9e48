/**
 * Lets another host take a scheduled backup that fails on the leader, for
 * example because one group's member has stopped there.
 *
 * @module
 */
import type { AnyGroup, GroupHost } from "../host/raft_group.ts";
import { noop } from "../util/tasks.ts";

const TAKE_OVER = "balsa.backup.takeOver";

/** The schedules of each host, which share one responder. */
const LISTENING = new WeakMap<GroupHost, Set<BackupHandover>>();

/** The handovers of one schedule on one host. */
export class BackupHandover {
  readonly #host: GroupHost;
  readonly #schedule: string;
  #isAsked = false;
  #hasFailed = false;

  /** @param schedule Identifies the schedule on all hosts. */
  constructor(host: GroupHost, schedule: string) {
    this.#host = host;
    this.#schedule = schedule;
  }

  /** Accepts the leader's requests until the signal aborts. */
  listen(signal: AbortSignal): void {
    const host = this.#host;
    const all = LISTENING.get(host) ?? new Set();
    if (!LISTENING.has(host)) {
      host.respond(TAKE_OVER, (schedule) => {
        const own = [...all].filter((one) => one.#schedule === schedule);
        const answers = own.map((one) => one.#accept());
        return answers.length > 0 && !answers.includes(false);
      });
    }
    LISTENING.set(host, all.add(this));
    signal.addEventListener("abort", () => all.delete(this));
  }

  /** Returns true if the leader has asked for a backup since the last call. */
  takeRequest(): boolean {
    const isAsked = this.#isAsked;
    this.#isAsked = false;
    return isAsked;
  }

  /** After a failed backup, a leader asks the others until one accepts. */
  async passOn(
    member: AnyGroup,
    signal: AbortSignal,
  ): Promise<void> {
    const { members, role } = member.status();
    this.#hasFailed = true;
    if (role !== "leader") return;
    for (const { address, id, role, state } of members) {
      // A host whose own member has stopped would accept, but never act.
      if (state !== "replicate") continue;
      if (id === member.id || role === "witness") continue;
      const answer = this.#host.request(address, TAKE_OVER, this.#schedule, {
        signal,
      });
      if (await answer.catch(noop) === true) return;
    }
  }

  /** Refuses once after a failure, so that the next host gets its turn. */
  #accept(): boolean {
    this.#isAsked = !this.#hasFailed;
    this.#hasFailed = false;
    return this.#isAsked;
  }
}
