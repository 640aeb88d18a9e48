/**
 * Gives another thread access to a group of this worker thread.
 *
 * @module
 */
import type { LogIndex } from "../core/types.ts";
import type { Session } from "../host/writes/session.ts";
import type { FeedPosition } from "../host/feed/watch.ts";
import type { LocalGroup } from "../host/local_group.ts";
import type { BackupOptions } from "../host/options.ts";
import type { GroupBackup } from "../host/snapshots/backup.ts";
import type { GroupEvent, GroupStatus } from "../contracts/status.ts";
import type { CallNames, NamedCall } from "../contracts/named_calls.ts";
import { isObject } from "../util/is_object.ts";
import type { RpcChannel, ThreadCall } from "./rpc_channel.ts";
import type { Problem } from "../contracts/problems.ts";
import { phraseOf, type Words } from "../util/phrase.ts";
import { setNewest } from "../util/maps.ts";
import type { WordedExplanation } from "../host/health/explanation.ts";

/** A call of a method of a group, or of one of its sessions. */
export interface GroupCall {
  /** Identifies the group. */
  readonly number: number;
  /** The client whose session is called, or `undefined` for the group. */
  readonly client: string | undefined;
  readonly method: string;
  readonly args: readonly unknown[];
  /** The last argument, without `signal` and `onAppended`. */
  readonly options: unknown;
  /** True if the caller has set `onAppended`. */
  readonly isObserved: boolean;
}

/** The index lets the caller use its status for `minIndex` right away. */
export type GroupReply<T> = readonly [result: T, appliedIndex: LogIndex];

/** The state of a group at an instant. */
export interface ServedState {
  readonly status: GroupStatus;
  readonly explanation: WordedExplanation;
  /** Each with the fields of its message, which cloning would drop. */
  readonly problems: readonly (readonly [Problem, Words])[];
  /** The methods of `commands` and `queries`. */
  readonly names: CallNames;
  /** A lower bound on the capture time, by the main thread's clock. */
  readonly at: number;
  /** The events for late subscribers. Empty until the member has stopped. */
  readonly lastEvents: readonly GroupEvent[];
}

/** A backup whose data the other thread can read. */
export interface SentBackup {
  readonly manifest: GroupBackup["manifest"];
  /** The source id for `RpcChannel.read`. */
  readonly source: number;
}

/**
 * Hot-path methods. The state after these calls is reported lazily, and the
 * main thread limits how many are in flight.
 */
export const FREQUENT: ReadonlySet<string> = new Set([
  "command",
  "propose",
  "read",
]);

/** Size of a group's session cache. Evicted sessions reopen on demand. */
const MAX_SESSIONS = 1_024;

/** The methods that {@linkcode ServedGroup} implements itself. */
const OWN_METHODS: ReadonlySet<string> = new Set([
  "backup",
  "openFeed",
  "readFeed",
  "readLive",
]);

export interface ServedGroupOptions {
  readonly rpc: RpcChannel;
  /** Returns the time on the clock of the other thread. */
  readonly now: () => number;
  /** Sends the state of the group to the other thread. */
  readonly notify: (view: ServedState) => void;
}

/**
 * Serves the main thread's calls to one group, mostly by delegating to the
 * group or a session.
 */
export class ServedGroup {
  readonly group: LocalGroup;
  /** See {@linkcode ServedState}. Set when the member has stopped. */
  lastEvents: readonly GroupEvent[] = [];
  readonly #options: ServedGroupOptions;
  /** The open sessions by client, the least recently used one first. */
  readonly #sessions = new Map<string, Session<unknown, unknown>>();

  constructor(group: LocalGroup, options: ServedGroupOptions) {
    this.group = group;
    this.#options = options;
  }

  /** Sends the current state of the group to the other thread. */
  sendView(): void {
    const { group, lastEvents } = this;
    const { now, notify } = this.#options;
    const at = now();
    const status = group.status();
    const explanation = group.explainWithFields();
    const names = {
      commands: Object.keys(group.commands),
      queries: Object.keys(group.queries),
    };
    const problems = group.problems().map((problem) =>
      [problem, phraseOf(problem)] as const
    );
    notify({ status, explanation, problems, names, at, lastEvents });
  }

  /** Sends all events of the group to the caller. */
  async events({ notify, signal }: ThreadCall): Promise<void> {
    for await (const event of this.group.events({ signal })) {
      // A caller that handles the event must not see an older status.
      this.sendView();
      notify(event);
    }
  }

  /** Calls a method of the group or of a session. */
  async invoke(
    { notify, signal }: ThreadCall,
    { args, client, isObserved, method, options }: GroupCall,
  ): Promise<GroupReply<unknown>> {
    if (isObject(options)) {
      if (signal !== undefined) Object.assign(options, { signal });
      if (isObserved) Object.assign(options, { onAppended: notify });
    }
    const target: object = client !== undefined
      ? this.#session(client)
      : OWN_METHODS.has(method)
      ? this
      : this.group;
    try {
      const called = Reflect.get(target, method);
      const result = await Reflect.apply(called, target, [...args, options]);
      return [result, this.group.appliedIndex];
    } finally {
      if (!FREQUENT.has(method)) this.sendView();
    }
  }

  async backup(options: BackupOptions): Promise<SentBackup> {
    const backup = await this.group.backup(options);
    const source = this.#options.rpc.sources.add(backup);
    return { manifest: backup.manifest, source };
  }

  /** Returns the position of a watch that begins now. */
  openFeed(after: FeedPosition | undefined): Promise<FeedPosition> {
    return this.group.feed.open(after);
  }

  /**
   * Opens the feed after `from`, and returns a source id for `RpcChannel.read`.
   */
  readFeed(from: FeedPosition): number {
    return this.#offer((signal) => this.group.feed.pages(from, signal));
  }

  /** Like {@linkcode readFeed}, for the replies to a live query. */
  readLive(call: NamedCall): number {
    return this.#offer((signal) => this.group.follow(call, signal));
  }

  #offer(read: (signal: AbortSignal) => AsyncIterable<object>): number {
    const left = new AbortController();
    return this.#options.rpc.sources.add({
      chunks: () => read(left.signal),
      release: () => left.abort(),
    });
  }

  #session(client: string): Session<unknown, unknown> {
    const session = this.#sessions.get(client) ?? this.group.session(client);
    setNewest(this.#sessions, client, session, MAX_SESSIONS);
    return session;
  }
}
