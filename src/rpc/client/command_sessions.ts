/**
 * Sends the commands that have equal headers in the order of their calls. See
 * "Order" in `protocol.ts`.
 *
 * Each request waits in the context of its own callers, and with its own timer,
 * because a Worker cancels both when the incoming request ends.
 *
 * @module
 */
import { getOrAdd, setNewest } from "../../util/maps.ts";
import { noop } from "../../util/tasks.ts";
import { within } from "../../util/timers.ts";
import {
  CommandRequest,
  rejectCommand,
  type SessionProgress,
  waitedTooLong,
} from "./command_request.ts";
import {
  lengthOf,
  type RemoteCall,
  type RequestContext,
} from "./shared_request.ts";

/** What a session needs from its client. */
interface SessionContext extends RequestContext {
  /** Divides calls into requests, and drops the aborted ones. */
  readonly split: (calls: readonly RemoteCall[]) => RemoteCall[][];
  readonly run: (request: CommandRequest) => Promise<void>;
}

/** The commands of one request. */
interface QueueEntry {
  calls: readonly RemoteCall[];
  /** Set when it is first sent. */
  request?: CommandRequest;
  /** The number of its last command, once it has been sent. */
  last: number;
  /** Its place among all sends of the session, or 0 if it need not wait for any. */
  sentAs: number;
  isInFlight: boolean;
  wake: () => void;
}

/** These two limits bound what a missing predecessor hands back. One request always fits. */
const MAX_IN_FLIGHT = 100;
const MAX_IN_FLIGHT_BYTES = 4 << 20;
/**
 * How many requests may follow one that has no response. A group stores 1,024 results
 * for each session by default, and a retry must still find its own.
 */
const MAX_LEAD = 500;
/** A request ends within this time after its deadline, unless a Worker has dropped it. */
const GRACE_MS = 1_000;
export const MAX_IDLE_SESSIONS = 10_000;

/**
 * The sessions of a client. One ends when the group has run its last number, so
 * that the group need not store a long series of results for each client.
 */
export class CommandSessions {
  readonly #context: SessionContext;
  readonly #active = new Map<string, CommandSession>();
  /** Those with an abandoned request, which their next command must overtake. */
  readonly #idle = new Map<string, CommandSession>();

  constructor(context: SessionContext) {
    this.#context = context;
  }

  add(headersKey: string, calls: readonly RemoteCall[]): void {
    const onIdle = (isInDoubt: boolean) => {
      this.#active.delete(headersKey);
      if (isInDoubt) {
        setNewest(this.#idle, headersKey, session, MAX_IDLE_SESSIONS);
      }
    };
    const session = getOrAdd(
      this.#active,
      headersKey,
      () =>
        this.#idle.get(headersKey) ?? new CommandSession(this.#context, onIdle),
    );
    this.#idle.delete(headersKey);
    session.add(calls);
  }
}

class CommandSession {
  readonly #context: SessionContext;
  readonly #onIdle: (isInDoubt: boolean) => void;
  readonly #nonce: string;
  readonly #progress: SessionProgress = { newest: 0 };
  /** The requests that later ones must not overtake, oldest first. */
  readonly #entries: QueueEntry[] = [];
  #lastNumber = 0;
  #sendCount = 0;
  /** The highest number that a late copy could still run, or 0. */
  #abandoned = 0;
  /** The limit on requests in flight. As in TCP, it halves when one is handed back. */
  #window = MAX_IN_FLIGHT;
  /** The requests that were in flight at this send do not halve it again. */
  #halvedAfter = 0;

  constructor(context: SessionContext, onIdle: (isInDoubt: boolean) => void) {
    this.#context = context;
    this.#onIdle = onIdle;
    this.#nonce = context.sessions.newName();
  }

  add(calls: readonly RemoteCall[]): void {
    const { http, split } = this.#context;
    const last = this.#entries.at(-1);
    const isJoining = http.sharing === "task" && last && !last.request;
    const requests = split(isJoining ? [...last.calls, ...calls] : calls);
    if (isJoining) {
      const [first] = last.calls;
      last.calls = requests.shift() ?? last.calls;
      // If the first call was aborted, the request has a new deadline.
      if (last.calls[0] !== first) last.wake();
    }
    for (const calls of requests) {
      const entry = {
        calls,
        last: 0,
        sentAs: 0,
        isInFlight: false,
        wake: noop,
      };
      this.#entries.push(entry);
      void this.#run(entry);
    }
    if (this.#entries.length === 0) this.#onIdle(this.#abandoned > 0);
  }

  async #run(entry: QueueEntry): Promise<void> {
    do {
      if (this.#isDue(entry) || await this.#waitUntilDue(entry)) {
        await this.#send(entry);
      } else if (entry.request) entry.request.fail(waitedTooLong());
      else for (const call of entry.calls) rejectCommand(call, waitedTooLong());
    } while (entry.request?.openCalls.length);
    this.#remove(entry);
  }

  /** Resolves with false at the deadline. */
  async #waitUntilDue(entry: QueueEntry): Promise<boolean> {
    const { clock } = this.#context.http;
    for (let now = clock.now(); now < deadlineOf(entry); now = clock.now()) {
      if (this.#isDue(entry)) return true;
      const [first = entry] = this.#entries;
      const droppedAt = deadlineOf(first) + GRACE_MS;
      if (droppedAt <= now) this.#remove(first);
      else {
        const woken = new Promise<void>((wake) => entry.wake = wake);
        const ms = Math.ceil(Math.min(deadlineOf(entry), droppedAt) - now);
        await within(woken, ms, { clock }).catch(noop);
      }
    }
    return false;
  }

  /** A request that has been released waits for no other. */
  #isDue(entry: QueueEntry): boolean {
    return this.#findNext() === entry ||
      entry.last > 0 && !this.#entries.includes(entry);
  }

  /** Returns the request that may be sent now. */
  #findNext(): QueueEntry | undefined {
    const entries = this.#entries;
    const at = entries.findIndex(({ isInFlight }) => !isInFlight);
    const [oldest, previous, next] = [entries[0], entries[at - 1], entries[at]];
    if (!oldest || !previous || !next) return next;
    // A request that was handed back waits until its predecessor ends or is resent.
    if (next.sentAs > previous.sentAs || at >= this.#window) return;
    const bytes = entries.slice(0, at)
      .reduce((sum, { calls }) => sum + lengthOf(calls), 0);
    const hasRoom = bytes < MAX_IN_FLIGHT_BYTES &&
      (next.last > 0 || this.#sendCount - oldest.sentAs < MAX_LEAD);
    return hasRoom ? next : undefined;
  }

  async #send(entry: QueueEntry): Promise<void> {
    const request = entry.request ??= this.#createRequest(entry);
    entry.isInFlight = true;
    const sentAs = entry.sentAs = ++this.#sendCount;
    const running = this.#context.run(request);
    this.#findNext()?.wake();
    await running;
    entry.isInFlight = false;
    if (request.openCalls.length === 0) {
      this.#window = Math.min(this.#window + 1, MAX_IN_FLIGHT);
    } else if (sentAs > this.#halvedAfter) {
      this.#window = Math.ceil(
        Math.min(this.#window, this.#entries.length) / 2,
      );
      this.#halvedAfter = this.#sendCount;
    }
  }

  #createRequest(entry: QueueEntry): CommandRequest {
    const first = this.#lastNumber + 1;
    entry.last = this.#lastNumber += entry.calls.length;
    return new CommandRequest(this.#context, entry.calls, {
      nonce: this.#nonce,
      first,
      findPredecessor: () => {
        const earlier = this.#entries.filter(({ last }) =>
          last && last < first
        );
        const deadline = Math.max(0, ...earlier.map(deadlineOf));
        return { deadline, last: earlier.at(-1)?.last ?? 0 };
      },
      release: () => this.#remove(entry),
      progress: this.#progress,
    });
  }

  /** Lets the later requests go on without this one. */
  #remove(entry: QueueEntry): void {
    const at = this.#entries.indexOf(entry);
    if (at < 0) return;
    this.#entries.splice(at, 1);
    const next = this.#entries[at];
    if (!entry.request?.isRecorded) {
      this.#abandoned = Math.max(this.#abandoned, entry.last);
      if (next) next.sentAs = 0;
    } else if (entry.last >= this.#abandoned) this.#abandoned = 0;
    if (this.#entries.length === 0) this.#onIdle(this.#abandoned > 0);
    else this.#findNext()?.wake();
  }
}

function deadlineOf({ calls }: QueueEntry): number {
  return (calls[0] as RemoteCall).deadline;
}
