/**
 * The graceful shutdown of a whole service: its server, and its member, host or
 * catalog.
 *
 * @module
 */
import * as z from "zod/mini";
import {
  findCatalog,
  untilCatalog,
  widenCatalog,
} from "../catalog/host_catalog.ts";
import type { Catalog } from "../catalog/types.ts";
import {
  abortSignal,
  callback,
  ofType,
  type OptionShape,
  parseOptions,
  wholeNumber,
  withMethods,
} from "../codec/options.ts";
import { isRaftError, messageOf } from "../contracts/errors.ts";
import type { StopReason } from "../contracts/status.ts";
import { accessOf, scaleToElections } from "../host/access.ts";
import type { AnyGroup } from "../host/raft_group.ts";
import type { RaftHost } from "../host/raft_host.ts";
import { addOnAbort, removeOnAbort } from "../util/aborts.ts";
import { checkCopy } from "../util/copies.ts";
import { isObject } from "../util/is_object.ts";
import { type Log, logOf } from "../util/log.ts";
import { onStopRequest } from "../util/signals.ts";
import { inParallel } from "../util/tasks.ts";
import { sleep } from "../util/timers.ts";
import { beginDrain, finishUploads } from "./drainable.ts";
import { exitAfterLog, type ExitCode, exitCodeOf } from "./exit.ts";
import { isNodeServer, type NodeServer, ServerDrain } from "./node_server.ts";
import { startWatchdog } from "./watchdog.ts";

/** Options of {@linkcode shutDownOnSignal}. */
export interface ShutdownOptions {
  /**
   * Your HTTP server, which is closed after `drainMs`. Until then, its responses
   * get `Connection: close`. It can come from `node:http` or
   * `@hono/node-server`, or from `Deno.serve` or `Bun.serve` with a
   * {@linkcode drainable} handler.
   */
  readonly server?:
    | { close(): unknown }
    | { shutdown(): unknown }
    | { stop(): unknown }
    | undefined;
  /**
   * Closes anything else after `drainMs`. If it returns a promise, the shutdown
   * waits for it as it does for running requests.
   */
  readonly close?: (() => unknown) | undefined;
  /**
   * Milliseconds to keep serving while failing readiness checks, so that load
   * balancers can move traffic elsewhere.
   *
   * @default {1_000}
   */
  readonly drainMs?: number | undefined;
  /**
   * Milliseconds that running requests and tasks get to finish after `close`.
   * The member then stops regardless, which ends all `watch` streams and leaves
   * the unfinished tasks to the next leader.
   *
   * @default {5_000}
   */
  readonly graceMs?: number | undefined;
  /**
   * Triggers the shutdown when aborted. If the abort reason is an error or a
   * member's `StopReason`, the exit code reports a failure.
   */
  readonly signal?: AbortSignal | undefined;
  /**
   * Whether the process exits after the shutdown. With `false`, the call resolves
   * with the exit code instead, so that you can clean up first.
   *
   * @default {true}
   */
  readonly exit?: boolean | undefined;
  /**
   * Whether to start a thread that kills the process when a handler, schema or
   * migration of `defineMachine` has run for 5 s, and the process has computed for
   * that long. It first prints the name to standard error. The thread needs about
   * 15 MiB, so it starts only once `defineMachine` has been called. It is idle
   * while an inspector is open.
   *
   * It does not cover tasks, machine classes, or code that runs before this call.
   *
   * @default {true}
   */
  readonly watchdog?: boolean | undefined;
}

/**
 * A `RaftHost` or a `WorkerHost`.
 *
 * @internal
 */
export type StoppableHost = Pick<
  RaftHost,
  "drain" | "events" | "groups" | "member" | "stop"
>;

type ShutdownTarget = AnyGroup | StoppableHost;

/** A server of `Deno.serve` or `Bun.serve`. */
type NativeServer = { shutdown(): unknown } | { stop(): unknown };
type Server = NativeServer | NodeServer;

/** How long a leader tries to transfer the leadership. */
const HAND_OVER_MS = 2_000;
/** Number of groups that transfer their leadership at a time. */
const MAX_HANDOVERS = 16;
/** After this time, all remaining groups transfer their leadership at once. */
const PACING_MS = 4_000;
/** How long a former leader keeps answering forwarded writes. */
const LATE_WRITES_MS = 500;
/**
 * How long the transfer and the stop may take together. It grows with the
 * election timeout, because a stopping member waits for up to three of them.
 */
const STOP_MS = 10_000;
/** How long requests interrupted by the stop get to send their responses. */
const LAST_RESPONSES_MS = 1_000;
/** How often a removed host logs that a group still needs it. */
const REMOVAL_MS = 60_000;
/** The maximum timer delay. Longer ones overflow and fire immediately. */
const MAX_MS = 2 ** 31 - 1;

const ACTION = "Cannot prepare the shutdown";

const OPTIONS = z.strictObject(
  {
    server: z.optional(ofType<Server>(
      "a server of Deno.serve, Bun.serve or node:http",
      (value) => isNodeServer(value) || isNativeServer(value),
    )),
    close: z.optional(callback<() => unknown>()),
    drainMs: z._default(wholeNumber(0, MAX_MS), 1_000),
    graceMs: z._default(wholeNumber(0, MAX_MS), 5_000),
    signal: z.optional(abortSignal()),
    exit: z._default(z.boolean(), true),
    watchdog: z._default(z.boolean(), true),
  } satisfies OptionShape<ShutdownOptions>,
);
const TARGET = z.object({
  member: withMethods<ShutdownTarget>("drain", "events", "stop"),
});

type Settings = z.output<typeof OPTIONS>;

/**
 * Shuts a service down gracefully on SIGTERM or SIGINT, or when its member
 * fails, and then exits the process with an {@linkcode ExitCode}.
 *
 * 1. `status().ready` turns false, but calls keep working for `drainMs`.
 * 2. The server closes, and running requests and tasks get `graceMs` to finish.
 * 3. A leader transfers its leadership, the member stops, and the process exits,
 *    all within 12 s, or 12 election timeouts if that is longer.
 *
 * A second signal ends the process immediately. If your program calls `stop()`
 * itself, only the server closes and the process keeps running.
 *
 * A watchdog thread kills the process if a handler never returns.
 *
 * See `docs/deployment/production.md`.
 *
 * @param target A member, a host or a catalog. A host keeps running when one of
 * its members fails, unless that was its last member or the catalog's.
 *
 * A catalog or its member stands for the whole host. You can also pass the host
 * before its catalog has started. A host that was removed from the catalog
 * waits until no group needs it, and logs the reason every minute.
 * @param options Set `server`, so that your HTTP server drains and closes.
 * @returns The exit code, if the process keeps running. The promise never
 * rejects, so you need not await it.
 * @throws {TypeError | RangeError} Synchronously, if an argument is invalid.
 *
 * @example Stop an HTTP server together with its member
 * ```ts
 * import { KvMachine } from "@balsa/raft/machines/kv";
 * import { shutDownOnSignal, startMember } from "@balsa/raft/member";
 * import { mkdtempSync } from "node:fs";
 * import { createServer } from "node:http";
 * import { tmpdir } from "node:os";
 *
 * const member = await startMember({
 *   address: "127.0.0.1:7183",
 *   members: ["127.0.0.1:7183"],
 *   machine: new KvMachine(),
 *   directory: mkdtempSync(`${tmpdir()}/balsa-`),
 * });
 * const server = createServer((_, response) => response.end("Hello")).listen(0);
 * const done = shutDownOnSignal(member, { server });
 *
 * // Only to end this example. A service runs until it gets a signal.
 * await member.stop();
 * await done;
 * ```
 */
export function shutDownOnSignal(
  target: AnyGroup | StoppableHost | Catalog<unknown>,
  options: ShutdownOptions = {},
): Promise<ExitCode> {
  const { member } = parseOptions(ACTION, TARGET, {
    member: widenCatalog(target),
  });
  checkCopy(ACTION, member);
  const settings = parseOptions(ACTION, OPTIONS, options);
  if (settings.watchdog) startWatchdog(logOf(member));
  return new Shutdown(member, settings).run();
}

class Shutdown {
  readonly #target: ShutdownTarget;
  readonly #settings: Settings;
  readonly #log: Log;
  readonly #drain: ServerDrain | undefined;
  /** Aborts at the end, to cancel the timers and the subscription. */
  readonly #done = new AbortController();
  /** Resolves with the reason, or with `null` if the program has called `stop`. */
  readonly #begun = Promise.withResolvers<string | null>();
  readonly #ignoreSignals: () => void;
  #code: ExitCode = 0;

  constructor(target: ShutdownTarget, settings: Settings) {
    this.#target = target;
    this.#settings = settings;
    this.#log = logOf(target);
    const { server } = settings;
    this.#drain = isNodeServer(server) ? new ServerDrain(server) : undefined;
    this.#ignoreSignals = onStopRequest(this.#begun.resolve);
  }

  async run(): Promise<ExitCode> {
    const { drainMs, exit, graceMs, signal } = this.#settings;
    const aborted = () => this.#aborted(signal?.reason);
    if (signal?.aborted === true) aborted();
    else if (signal !== undefined) addOnAbort(signal, aborted);
    void this.#watch();
    void this.#watchCatalog();
    const reason = await this.#begun.promise;
    const endDrain = beginDrain();
    if (reason !== null) {
      const line = `${this.#log.subject} is stopping: ${reason}`;
      this.#log.write("info", "shutdown", line);
      this.#target.drain();
      this.#drain?.begin();
      await sleep(drainMs);
    }
    const closing = Promise.all(
      [this.#closeServer(), this.#close()].map((step) =>
        step.catch((error) =>
          this.#report(`cannot close its server: ${messageOf(error)}`)
        )
      ),
    );
    const tasks = reason === null
      ? []
      : listMembers(this.#target).map(drainTasks);
    await this.#within(graceMs, Promise.all([closing, ...tasks]));
    const stopMs = listMembers(this.#target).reduce(
      (most, member) => Math.max(most, scaleToElections(STOP_MS, member)),
      STOP_MS,
    );
    if (!await this.#within(Math.min(stopMs, MAX_MS), this.#stop())) {
      this.#report(`cannot stop within ${stopMs} ms`);
    }
    if (!await this.#within(LAST_RESPONSES_MS, closing)) {
      const line = `${this.#log.subject} no longer waits for running requests`;
      this.#log.write("warn", "shutdown", line);
    }
    if (signal !== undefined) removeOnAbort(signal, aborted);
    endDrain();
    this.#done.abort();
    // Until the exit, a repeated signal must not replace the exit code.
    if (exit && reason !== null) await exitAfterLog(this.#code);
    this.#ignoreSignals();
    return this.#code;
  }

  #aborted(reason: unknown): void {
    const { code, message, name } = isObject(reason) ? reason : {};
    const isFailure = typeof message === "string" && name !== "AbortError" &&
      code !== "stopped";
    if (isFailure) this.#failed({ code, message });
    else this.#begun.resolve(messageOf(message ?? reason));
  }

  /**
   * Begins the shutdown when the target stops or fails. Keeps watching during
   * the shutdown, because a later failure changes the exit code.
   */
  async #watch(): Promise<void> {
    const target = this.#target;
    for await (const event of target.events({ signal: this.#done.signal })) {
      if (event.type !== "stopped" || event.reason.code === "stopped") continue;
      // A host keeps running for its other groups, and after a group has moved
      // away, since it may be assigned new ones. With a catalog, it waits for
      // the groups that have failed, too.
      const continues = "groups" in target &&
        (event.reason.code === "removed" || listMembers(target).length > 0 ||
          findCatalog(target) !== undefined);
      if (!continues) this.#failed(event.reason);
    }
    this.#begun.resolve(null);
  }

  /**
   * Begins the shutdown when the catalog's member fails, because the host could
   * no longer start or delete groups.
   */
  async #watchCatalog(): Promise<void> {
    const catalog = await untilCatalog(this.#target);
    const reason = await catalog.member.closed;
    if (reason.code === "stopped") return;
    if (reason.code === "removed") {
      // Set the exit code first, because a signal may cut the wait short.
      this.#code = 3;
      await this.#untilRemoved(catalog);
    }
    this.#failed(reason);
  }

  async #untilRemoved(catalog: Catalog<unknown>): Promise<void> {
    const { signal } = this.#done;
    for (;;) {
      try {
        return await catalog.untilRemoved({ signal, timeoutMs: REMOVAL_MS });
      } catch (error) {
        if (!isRaftError(error, "timeout")) return;
        const line = `${this.#log.subject} keeps running: ${error.message}`;
        this.#log.write("warn", "shutdown", line);
      }
    }
  }

  #failed(reason: Pick<StopReason, "message"> & { code?: unknown }): void {
    const isFinal = exitCodeOf(reason) === 3;
    if (this.#code !== 3) this.#code = isFinal ? 3 : 1;
    const what = typeof reason.code === "string" ? reason.code : reason.message;
    this.#begun.resolve(
      `${what}; a restart ${isFinal ? "does not" : "can"} help`,
    );
  }

  async #closeServer(): Promise<void> {
    const { server } = this.#settings;
    if (isNodeServer(server)) {
      server.close();
      await this.#drain?.closed(this.#done.signal);
    } else if (server !== undefined && "shutdown" in server) {
      // Unlike the other servers, `Deno.serve` cuts off running uploads when it
      // shuts down, so wait for them first.
      await finishUploads((all) => this.#within(this.#settings.graceMs, all));
      await server.shutdown();
    } else await server?.stop();
  }

  async #close(): Promise<void> {
    // No `await` here: a server without connections closes in the next tick.
    const result = this.#settings.close?.();
    // The `close` of `node:http` returns the server instead of a promise.
    await (isNodeServer(result)
      ? new ServerDrain(result).closed(this.#done.signal)
      : result);
  }

  async #stop(): Promise<void> {
    try {
      const led = await this.#handOverAll();
      // Other members may have sent writes to a former leader before they learned
      // of the new one. If it stopped now, their outcome would be unknown.
      if (led.includes(true)) await sleep(LATE_WRITES_MS);
      await this.#target.stop();
    } catch (error) {
      this.#report(`cannot stop cleanly: ${messageOf(error)}`);
    }
  }

  /**
   * Transfers leadership a few groups at a time. A transfer pauses its group's
   * writes. If all transfers began together, each group would also wait for the
   * elections and migrations of all other groups.
   */
  async #handOverAll(): Promise<boolean[]> {
    const members = listMembers(this.#target);
    const begun = new Map<AnyGroup, Promise<boolean>>();
    const once = (member: AnyGroup) =>
      begun.getOrInsertComputed(member, () => handOver(member));
    const paced = inParallel(members, MAX_HANDOVERS, async (member) => {
      // Skip followers, because `once` would cache their result, and they may
      // become leaders before the final pass below.
      if (member.status().role === "leader") await once(member);
    });
    await this.#within(PACING_MS, paced);
    return await Promise.all(members.map(once));
  }

  /** Returns false if `work` takes longer than `ms`. */
  #within(ms: number, work: Promise<unknown>): Promise<boolean> {
    const late = sleep(ms, { signal: this.#done.signal });
    return Promise.race([work.then(() => true), late.then(() => false)]);
  }

  #report(problem: string): void {
    this.#log.write("error", "shutdown", `${this.#log.subject} ${problem}`);
    this.#code ||= 1;
  }
}

/** Members also have `stop`, so check `pendingRequests` too. */
function isNativeServer(value: unknown): value is NativeServer {
  return isObject(value) &&
    ("shutdown" in value && "finished" in value ||
      "stop" in value && "pendingRequests" in value);
}

function listMembers(target: ShutdownTarget): AnyGroup[] {
  return "groups" in target
    ? target.groups().flatMap((group) => target.member(group) ?? [])
    : [target];
}

async function drainTasks(group: AnyGroup): Promise<void> {
  const member = accessOf(group);
  await Promise.race([member?.hooks.tasks?.drain(), member?.ended]);
}

/**
 * Transfers the leadership, so that writes do not wait for an election. Returns
 * true if the member has given up its leadership.
 */
async function handOver(member: AnyGroup): Promise<boolean> {
  const { conf, role, stopped } = member.status();
  if (role !== "leader" || conf.voters.length < 2 || stopped !== null) {
    return false;
  }
  const log = logOf(member);
  try {
    await member.transferLeadership(undefined, { timeoutMs: HAND_OVER_MS });
    const { leader } = member.status();
    const line =
      `${log.subject} transferred the leadership to member ${leader}`;
    log.write("info", "transfer", line);
    return true;
  } catch (error) {
    // Stop anyway. The other members then elect a leader, which is slower.
    const line = `${log.subject} could not transfer the leadership`;
    log.write("warn", "transfer", `${line}: ${messageOf(error)}`);
    return false;
  }
}
