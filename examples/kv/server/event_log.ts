/**
 * Writes the events of a host and its groups to the log.
 *
 * @module
 */
import type {
  HostEvent,
  RaftHost,
  StopReason,
  StorageRepair,
} from "@balsa/raft";
import { FIRST_GROUP } from "../http/group_list.ts";
import type { Log } from "../util/log.ts";
import type { KvGroup } from "../http/store.ts";
import { Throttle } from "./throttle.ts";

/** Where and how the events of a group are logged. */
interface GroupLog {
  readonly log: Log;
  /** The number of the group in the requests of clients. */
  readonly number: number;
  /** Writes the lines about roles. Thousands of groups can share it. */
  readonly roles: Throttle;
}

/**
 * Logs each change of a member's role, and failed snapshots. If several
 * snapshots fail in a row, logs only the first failure.
 *
 * @returns The reason when the member stops.
 */
export async function logGroupEvents(
  id: number,
  group: KvGroup,
  { log, number, roles }: GroupLog,
): Promise<StopReason> {
  let role = "follower";
  let isReported = false;
  const name = number === FIRST_GROUP ? "" : ` of group ${number}`;
  for await (const event of group.events()) {
    if (event.type === "stopped") return event.reason;
    if (event.type === "snapshot") isReported = false;
    if (event.type === "role" && event.role !== role) {
      role = event.role;
      const fields = { group: number, role, term: event.term };
      roles.line(
        `member ${id}${name} is ${role} in term ${event.term}`,
        fields,
      );
    }
    if (event.type !== "snapshotProblem" || isReported) continue;
    isReported = true;
    log.warn(
      `member ${id}${name} cannot take a snapshot and keeps running: ${event.code}: ${event.reason}`,
      { group: number, code: event.code },
    );
  }
  return { code: "stopped", message: "the member stopped" };
}

/**
 * Logs the events of the host. Limits the number of log lines for `refused` and
 * `ignored` events, because anyone who can reach the port can cause them.
 */
export async function logHostEvents(
  host: RaftHost,
  id: number,
  log: Log,
): Promise<void> {
  const write = (text: string) => log.warn(`member ${id}: ${text}`);
  const refused = new Throttle(write);
  const ignored = new Throttle(write);
  for await (const event of host.events()) {
    const text = describeHostEvent(event);
    if (text === undefined) continue;
    if (event.type === "refused") refused.line(text);
    else if (event.type === "ignored") ignored.line(text);
    else if (event.type === "peer" && event.state.type === "connected") {
      log.info(`member ${id}: ${text}`);
    } else write(text);
  }
}

/**
 * Returns the log line of an event. Returns `undefined` for `stopped`, because
 * `serve` reports the stop elsewhere, and for messages that a stopped member
 * still receives.
 */
function describeHostEvent(event: HostEvent): string | undefined {
  switch (event.type) {
    case "peer":
      return event.state.type === "connected"
        ? `${event.address} is connected`
        : `${event.address} is ${event.state.type}: ${event.state.reason}`;
    case "refused":
      if (event.code === "ownCredentials") return event.reason;
      return `refused ${event.remote}: ${event.code}: ${event.reason}`;
    case "ignored":
      // The other members need a moment to notice that a member has stopped.
      if (event.reason === "unknownGroup") return undefined;
      return `ignored a message of member ${event.from} at ${event.address}: ${event.reason}`;
    case "repaired":
      return describeRepair(event.repair);
    case "waiting":
      return `waits: ${event.reason}`;
    case "damaged":
      return `found damage: ${event.damage.reason}`;
    case "dropped":
      return `left out ${event.count} events`;
    case "stopped":
      return undefined;
    default: {
      const unreachable: never = event;
      return unreachable;
    }
  }
}

function describeRepair({ bytes, file, type }: StorageRepair): string {
  switch (type) {
    case "tornTail":
      return `removed ${bytes} bytes of an incomplete write from the end of ${file}`;
    case "damagedSnapshot":
      return `moved the damaged snapshot ${file} aside; no data is lost`;
    case "damagedIndex":
      return `replaces the damaged index ${file}; no data is lost`;
    default: {
      const unreachable: never = type;
      return unreachable;
    }
  }
}
