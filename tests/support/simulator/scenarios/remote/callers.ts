/**
 * The users of one remote client, and the check that their healthy calls succeed.
 *
 * @module
 */
import { HandlerError } from "../../../../../mod.ts";
import { isRaftError } from "../../../../../src/contracts/errors.ts";
import { createHttpClient } from "../../../../../src/rpc/client/client.ts";
import type { ClientFor } from "../../../../../src/rpc/client/mod.ts";
import { TIMEOUT_MS } from "../../../../../src/rpc/protocol.ts";
import type { SimRandom } from "../../../../../src/simulator/base/prng.ts";
import { fail } from "../../../../../src/simulator/base/violation.ts";
import {
  SimClock,
  SimProcess,
} from "../../../../../src/simulator/platform/process.ts";
import { isLocalError } from "../../../../../src/util/fetch_errors.ts";
import { addCount } from "../../../../../src/util/maps.ts";
import { sleep } from "../../../../../src/util/timers.ts";
import type { Deployment } from "../deployment.ts";
import type { Gateway } from "./gateway.ts";
import type { newJournal } from "./journal.ts";
import type { Command, Ledger } from "./ledger.ts";
import type { Operator } from "./operator.ts";
import {
  type CommandPlan,
  drawPlan,
  drawRates,
  isImpatient,
  MAX_AUTHORIZE_MS,
  type TraitRates,
} from "./plans.ts";

const SHAPES = ["autosave", "burst", "stream"] as const;
const AUTOSAVE_MS = 50;
/** The client waits a little for the response that explains a timeout. */
const GRACE_MS = 1_000;
/** A command that waits for no other needs a few round trips, and no slow `authorize`. */
const PROMPT_MS = 1_000;
/** Keeps the load within the capacity, and an outage cheap to simulate. */
const MAX_PENDING = 100;

interface CallerParts {
  readonly deployment: Deployment;
  readonly gateway: Gateway;
  readonly ledger: Ledger;
  readonly operator: Operator;
}

export class Callers {
  readonly counts = { ok: 0, unknown: 0 };
  readonly client: ClientFor<typeof newJournal>;
  /** True while no fault may make a call fail. */
  isSound = false;
  readonly #parts: CallerParts;
  readonly #random: SimRandom;
  readonly #clock: SimProcess;
  readonly #rates: TraitRates;
  readonly #users: readonly string[];
  /** A run may have only one, so that no other hides its cost. */
  readonly #shapes: readonly (typeof SHAPES)[number][];
  readonly #pendingCounts = new Map<string, number>();
  /** The sum of `authorizeMs` over the unsettled commands of each user. */
  readonly #pendingMs = new Map<string, number>();
  #currentUser = "";

  constructor(parts: CallerParts) {
    const { deployment, gateway } = this.#parts = parts;
    const random = this.#random = deployment.random.fork("callers");
    this.#rates = drawRates(random);
    this.#users = random.pick([["ada"], ["ada", "bob"]]);
    this.#shapes = random.chance(0.5) ? SHAPES : [random.pick(SHAPES)];
    const clock = this.#clock = new SimProcess({
      host: 0,
      generation: 0,
      time: deployment.time,
      clock: new SimClock(1),
      random: random.fork("clock"),
      turnMs: 0,
      jitterMs: 0,
      roundsDown: false,
    });
    const maxHeadersMs = random.pick([0, 0, 0, 5, 100]);
    this.client = createHttpClient({
      addresses: gateway.addresses,
      clock,
      fetch: gateway.fetch,
      headers: () => {
        const headers = { user: this.#currentUser };
        if (maxHeadersMs === 0) return headers;
        return sleep(random.below(maxHeadersMs), { clock }).then(() => headers);
      },
      // A custom `fetch` shares no requests.
      sharing: random.pick(["task", "task", "microtask", "none"] as const),
    }) as never;
  }

  /** Lets a user start a series of commands, without waiting for their results. */
  async startSeries(): Promise<void> {
    const random = this.#random;
    const [user, shape] = [random.pick(this.#users), random.pick(this.#shapes)];
    if ((this.#pendingCounts.get(user) ?? 0) >= MAX_PENDING) return;
    const count = random.pick(shape === "burst" ? [2, 10, 40, 120] : [3, 20]);
    for (let left = count - 1; left >= 0; left--) {
      const plan = this.#fitCapacity(drawPlan(random, this.#rates, user));
      // Each save aborts the previous one.
      const isReplaced = shape === "autosave" && left > 0;
      this.#parts.deployment.spawnUser(() =>
        this.#call(isReplaced ? { ...plan, abortMs: AUTOSAVE_MS } : plan)
      );
      if (shape === "burst") continue;
      const ms = shape === "autosave" ? AUTOSAVE_MS : random.below(60);
      await sleep(ms, { clock: this.#clock });
    }
  }

  /** A slow `authorize` delays all later commands of its user, so the delays add up. */
  #fitCapacity(plan: CommandPlan): CommandPlan {
    const totalMs = plan.authorizeMs + (this.#pendingMs.get(plan.user) ?? 0);
    const fits = !this.isSound || totalMs <= MAX_AUTHORIZE_MS;
    return fits ? plan : { ...plan, authorizeMs: 0 };
  }

  async #call(plan: CommandPlan): Promise<void> {
    const { deployment: { marks, time }, ledger, operator } = this.#parts;
    const command = ledger.add(plan);
    const { id, policy, timeoutMs = TIMEOUT_MS, user } = command;
    const isHealthy = this.isSound && policy === "admit" && !isImpatient(plan);
    const isFirst = !this.#pendingCounts.get(user);
    const [startedAt, before] = [time.now, { ...operator.counts }];
    addCount(this.#pendingCounts, user, 1);
    addCount(this.#pendingMs, user, plan.authorizeMs);
    const error = await this.#send(command);
    addCount(this.#pendingMs, user, -plan.authorizeMs);
    addCount(this.#pendingCounts, user, -1);
    const tookMs = time.now - startedAt;
    if (tookMs > timeoutMs + GRACE_MS) {
      fail("progress", `Command ${id} ended after ${tookMs} ms`);
    }
    if (error === undefined) {
      this.counts.ok++;
      const { move, restore } = operator.counts;
      if (move > before.move) marks.hit("remoteOutlastedMove");
      if (restore > before.restore) marks.hit("remoteOutlastedRestore");
    } else if (isRaftError(error)) {
      ledger.failed(command, error);
      if (error.outcome === "unknown") this.counts.unknown++;
      if (error.code === "sessionExpired") marks.hit("remoteTurnDiscarded");
      // The address still led to the group's previous cluster.
      if (error.code === "groupMoved") return marks.hit("remoteMissedMove");
    }
    if (!isHealthy) return;
    if (error !== undefined) {
      fail(
        "progress",
        `The healthy command ${id} failed after ${tookMs} ms: ${error.message}`,
      );
    }
    const mayWait = !isFirst || operator.wasBusySince(startedAt);
    if (mayWait || tookMs <= PROMPT_MS + 2 * command.authorizeMs) return;
    fail(
      "progress",
      `Command ${id} took ${tookMs} ms, although all earlier ones had settled`,
    );
  }

  /** Resolves with the error, unless the caller has got the handler's result. */
  async #send(command: Command): Promise<Error | undefined> {
    const { abortMs, costMs, id, isRefused, resultBytes, timeoutMs } = command;
    const controller = new AbortController();
    const signal = abortMs === undefined ? undefined : controller.signal;
    if (abortMs !== undefined) {
      this.#clock.setTimer(() => controller.abort(), abortMs);
    }
    this.#currentUser = command.user;
    try {
      const { token } = await this.client.commands.append(
        { id, costMs, isRefused, resultBytes },
        { signal, timeoutMs },
      );
      this.#parts.ledger.acknowledged(command, token);
    } catch (error) {
      if (isRaftError(error) || signal?.aborted && error === signal.reason) {
        return error as Error;
      }
      // Its `headers` took longer than its `timeoutMs`.
      if (isLocalError(error) && timeoutMs && !command.wasSent) return error;
      const isOwn = error instanceof HandlerError && error.message === `${id}`;
      if (!isRefused || !isOwn) throw error;
    }
  }
}
