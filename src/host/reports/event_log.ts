/**
 * Writes the events of a host and its members to the log. Nothing here runs
 * unless an event occurs, so quiesced groups cost nothing.
 *
 * @module
 */
import type {
  GroupEvent,
  HostEvent,
  StopReason,
  Waiting,
} from "../../contracts/status.ts";
import type { StorageRepair } from "../../contracts/storage.ts";
import type { PeerState } from "../../contracts/transport.ts";
import type { GroupId } from "../../core/types.ts";
import type { Clock } from "../../util/clock.ts";
import { nameGroup } from "../../util/group_selector.ts";
import type { Log } from "../../util/log.ts";
import type { ProblemList } from "../../contracts/problem_list.ts";
import type { GroupDirectory } from "../group_directory.ts";

/**
 * Grace period before an unreachable host or a waiting group causes a warning.
 * Both are normal while hosts start or stop one by one.
 */
const GRACE_MS = 5_000;
/** Time between two warnings about groups that are still waiting. */
const REMINDER_MS = 60_000;

/** A host that is not connected. */
interface Outage {
  reason: string;
  /** The timer of the warning, or `null` after the warning. */
  timer: number | null;
}

/** What the event log borrows from its host. */
export interface EventLogHost {
  readonly clock: Clock;
  readonly directory: GroupDirectory;
  readonly log: Log;
  hasLeft(address: string): boolean;
}

export class HostEventLog {
  readonly #host: EventLogHost;
  readonly #waiting: ReadonlyMap<GroupId, Waiting>;
  /** By the address of the other host. */
  readonly #outages = new Map<string, Outage>();
  #waitTimer: number | null = null;
  #isClosed = false;

  /** @param waiting The groups that are waiting. The host keeps the map current. */
  constructor(host: EventLogHost, waiting: ReadonlyMap<GroupId, Waiting>) {
    this.#host = host;
    this.#waiting = waiting;
  }

  write(event: HostEvent): void {
    if (!this.#host.log.isOn || this.#isClosed) return;
    switch (event.type) {
      case "peer":
        return this.#logPeerState(event.address, event.state);
      case "refused":
        // The problem list already logs this refusal.
        if (event.code === "ownCredentials") return;
        return this.#warn(
          event.type,
          `refused ${event.remote}: ${event.code}: ${event.reason}`,
        );
      case "ignored": {
        const { address, from, group, reason } = event;
        // The other members need a moment to notice that a member has stopped,
        // a network may duplicate messages, and a leader sends again after a
        // replay.
        if (["unknownGroup", "repeated", "replaying"].includes(reason)) return;
        const text = `ignored a message from member ${from} of ${
          nameGroup(this.#host.directory.selectorOf(group))
        } at ${address}: ${reason}`;
        // A host with a new disk still gets the messages for its former members.
        if (reason === "wrongReceiver") return this.#info(event.type, text);
        return this.#warn(event.type, text);
      }
      case "repaired":
        return this.#warn(event.type, describeRepair(event.repair));
      case "damaged":
        return this.#warn(event.type, `found damage: ${event.damage.reason}`);
      case "waiting":
        this.#waitTimer ??= this.#remindAfter(GRACE_MS);
        return this.#info(event.type, this.#describeWaiting(event));
      case "stopped": {
        const { group, id, reason } = event;
        const selector = this.#host.directory.selectorOf(group);
        return logStop(this.#host.log.ofMember(group, id, selector), reason);
      }
      case "dropped":
        // Events are dropped only for subscribers, never for the log.
        return;
      default:
        return event satisfies never;
    }
  }

  /** Cancels the warnings that are not due yet. */
  close(): void {
    this.#isClosed = true;
    this.cancelReminder();
    for (const { timer } of this.#outages.values()) {
      if (timer !== null) this.#host.clock.clearTimer(timer);
    }
  }

  /** Called when no group is waiting. The timer would delay hibernation. */
  cancelReminder(): void {
    if (this.#waitTimer !== null) this.#host.clock.clearTimer(this.#waitTimer);
    this.#waitTimer = null;
  }

  #logPeerState(address: string, state: PeerState): void {
    const known = this.#outages.get(address);
    if (state.type === "connected") {
      this.#outages.delete(address);
      // Report the recovery at the same level as the outage.
      if (known?.timer === null) {
        return this.#warn("peer", `${address} is connected again`);
      }
      if (known !== undefined) this.#host.clock.clearTimer(known.timer);
      return this.#info("peer", `${address} is connected`);
    }
    const reason = state.type === "unreachable"
      ? `${address} is unreachable: ${state.reason}`
      : `the handshake with ${address} failed: ${state.reason}`;
    const outage: Outage = known ?? {
      reason,
      timer: this.#host.clock.setTimer(() => {
        // A removed member is expected to stop.
        if (this.#host.hasLeft(address)) {
          this.#outages.delete(address);
          return;
        }
        outage.timer = null;
        this.#warn("peer", `${outage.reason} (for ${GRACE_MS / 1_000} s)`);
      }, GRACE_MS),
    };
    outage.reason = reason;
    this.#outages.set(address, outage);
    // Refusals, such as for a wrong secret, are not transient.
    if (state.type === "handshakeRefused") this.#warn("peer", reason);
    else this.#info("peer", reason);
  }

  #remindAfter(delayMs: number): number {
    return this.#host.clock.setTimer(() => {
      const [oldest] = this.#waiting.values();
      this.#waitTimer = null;
      if (oldest === undefined) return;
      this.#waitTimer = this.#remindAfter(REMINDER_MS);
      const { size } = this.#waiting;
      const total = size === 1 ? "" : ` (${size} groups are waiting)`;
      this.#warn("waiting", this.#describeWaiting(oldest) + total);
    }, delayMs);
  }

  #describeWaiting({ group, reason }: Waiting): string {
    const selector = this.#host.directory.selectorOf(group);
    return `${nameGroup(selector)} cannot start yet: ${reason}`;
  }

  #warn(event: string, text: string): void {
    const { log } = this.#host;
    log.write("warn", event, `${log.subject}: ${text}`);
  }

  #info(event: string, text: string): void {
    const { log } = this.#host;
    log.write("info", event, `${log.subject}: ${text}`);
  }
}

/** Returns a function that logs role changes, and even brief snapshot failures. */
export function memberEventLog(
  problems: ProblemList,
): (event: GroupEvent) => void {
  const { log } = problems;
  let role = "follower";
  return (event) => {
    if (event.type === "role" && event.role !== role) {
      role = event.role;
      const { term } = event;
      const text = `${log.subject} is ${role} in term ${term}`;
      log.write("info", event.type, text, { fields: { role, term } });
    }
    if (event.type === "snapshotProblem" || event.type === "snapshot") {
      problems.review();
    }
  };
}

/** Logs why a member has stopped, unless the program has stopped it. */
export function logStop(log: Log, { cause, code, message }: StopReason): void {
  if (code === "stopped") return;
  // These errors suggest a bug, so include the stack.
  const isFault = code === "machineFailed" || code === "invariantBroken";
  log.write("error", "stopped", `${log.subject} failed: ${code}: ${message}`, {
    fields: { code },
    cause: isFault ? cause : undefined,
  });
}

function describeRepair({ bytes, file, type }: StorageRepair): string {
  switch (type) {
    case "tornTail":
      return `removed ${bytes} bytes of an incomplete write from the end of ${file}`;
    case "damagedSnapshot":
      return `moved the damaged snapshot ${file} aside; no data is lost`;
    case "damagedIndex":
      return `the index ${file} is damaged and will be replaced; no data is lost`;
  }
}
