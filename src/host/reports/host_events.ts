/**
 * The events of a host: what it reports to subscribers and to the log, and how
 * it avoids repeating itself.
 *
 * @module
 */
import type { HostMetrics } from "../../contracts/host_metrics.ts";
import type {
  HostEvent,
  HostStatus,
  IgnoredReason,
  Waiting,
} from "../../contracts/status.ts";
import type { PeerState } from "../../contracts/transport.ts";
import type { GroupId, MemberId } from "../../core/types.ts";
import { type EventLogHost, HostEventLog } from "./event_log.ts";
import { EventStream } from "./event_stream.ts";
import { Refusals, type RefusedConnection } from "./refusals.ts";

/** Bounds the set that deduplicates `ignored` events. */
const MAX_REPORTED_CAUSES = 4_096;

type StorageFinding = HostEvent & { readonly type: "repaired" | "damaged" };

/** What the events borrow from their host. */
interface EventHost extends EventLogHost {
  readonly metrics: HostMetrics | undefined;
  readonly connections: { readonly states: ReadonlyMap<string, PeerState> };
}

export class HostEvents {
  readonly stream: EventStream<HostEvent> = new EventStream(
    () => this.#current(),
    ({ type }) =>
      type === "stopped" || type === "repaired" || type === "damaged",
  );
  readonly refusals: Refusals = new Refusals();
  readonly #host: EventHost;
  readonly #eventLog: HostEventLog;
  /** Why groups without data have not started yet. */
  readonly #waiting = new Map<GroupId, Waiting>();
  /** What the storage has repaired or found damaged, without duplicates. */
  readonly #findings = new Map<string, StorageFinding>();
  /** Reported causes of `ignored` events. Cleared when a connection changes. */
  readonly #reported = new Set<string>();
  #ignoredCount = 0;
  #refusedCount = 0;

  constructor(host: EventHost) {
    this.#host = host;
    this.#eventLog = new HostEventLog(host, this.#waiting);
    this.stream.observer = (event) => this.#eventLog.write(event);
  }

  status(): Pick<HostStatus, "ignoredCount" | "refusedCount" | "waiting"> {
    return {
      ignoredCount: this.#ignoredCount,
      refusedCount: this.#refusedCount,
      waiting: [...this.#waiting.values()],
    };
  }

  /** Reports a repair or damage to current and future subscribers. */
  found(finding: StorageFinding): void {
    this.#findings.set(JSON.stringify(finding), finding);
    this.stream.emit(finding);
  }

  /** Reports why a group cannot start yet, unless the reason is the same. */
  reportWaiting(waiting: Waiting): void {
    if (this.#waiting.get(waiting.group)?.reason === waiting.reason) return;
    this.#waiting.set(waiting.group, waiting);
    this.stream.emit({ type: "waiting", ...waiting });
  }

  /** Withdraws the report of {@linkcode reportWaiting}. */
  endWaiting(group: GroupId): void {
    this.#waiting.delete(group);
    if (this.#waiting.size === 0) this.#eventLog.cancelReminder();
  }

  /** Counts and reports a message that a member ignored. */
  ignored(
    { address }: { readonly address: string },
    group: GroupId,
    from: MemberId,
    reason: IgnoredReason,
  ): void {
    this.#ignoredCount++;
    this.#host.metrics?.refused("message", reason);
    // While a host starts its groups, it may ignore messages to thousands of them.
    const sender = reason === "unknownGroup" ? "" : `${group} ${from}`;
    const what = `${address} ${sender} ${reason}`;
    // Report each cause only once, because it may recur with every message.
    if (this.#reported.has(what)) return;
    if (this.#reported.size >= MAX_REPORTED_CAUSES) this.#reported.clear();
    this.#reported.add(what);
    this.stream.emit({ type: "ignored", address, group, from, reason });
  }

  /** Counts and reports a connection that this host refused. */
  refused(refusal: RefusedConnection): void {
    const { code, reason, remote } = refusal;
    this.#refusedCount++;
    this.#host.metrics?.refused("connection", code);
    if (!this.refusals.add(refusal, this.#host.clock.now())) return;
    this.stream.emit({ type: "refused", remote, code, reason });
  }

  peerChanged(address: string, state: PeerState): void {
    this.#reported.clear();
    this.stream.emit({ type: "peer", address, state });
  }

  close(): void {
    this.#eventLog.close();
    this.stream.end();
  }

  /** Returns the events that a new subscriber receives first. */
  #current(): HostEvent[] {
    return [
      ...this.#findings.values(),
      ...[...this.#waiting.values()].map((waiting) =>
        ({ type: "waiting", ...waiting }) as const
      ),
      ...[...this.#host.connections.states].map(([address, state]) =>
        ({ type: "peer", address, state }) as const
      ),
    ];
  }
}
