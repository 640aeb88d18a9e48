/**
 * Runs the shipped mover as operators would: twice at once, against a cancellation,
 * on the wrong cluster, and again after each failure. Only its HTTP is replaced.
 *
 * @module
 */
import {
  runMover,
  type RunStep,
} from "../../../../../src/admin/client/move/mover.ts";
import type { MovePlan } from "../../../../../src/catalog/list/entries.ts";
import { isRaftError, RaftError } from "../../../../../src/contracts/errors.ts";
import type { SimRandom } from "../../../../../src/simulator/base/prng.ts";
import { fail } from "../../../../../src/simulator/base/violation.ts";
import { isInstance } from "../../../../../src/util/realm.ts";
import { present } from "../../../present.ts";
import type { Server } from "../deployment.ts";
import type { AimedFaults } from "./aimed_faults.ts";
import { readChunks } from "./chunks.ts";
import { Move } from "./copies.ts";
import { type Call, MAX_FAILURES, type Site, type World } from "./site.ts";
import { RESTORE_MS, type Tenant, WAIT } from "./tenant.ts";

/** What the movers share with the other jobs of their tenant. */
interface Jobs {
  readonly tenant: Tenant;
  readonly faults: AimedFaults;
  delete(site: Site): Promise<boolean>;
  stream(
    chunks: readonly Uint8Array[],
    site: Site,
    server: Server,
  ): AsyncIterable<Uint8Array>;
}

interface Command {
  readonly from: Site;
  readonly to: Site;
  readonly cancel?: boolean;
  readonly force?: boolean;
  readonly lost?: readonly string[];
  /** The operator presses Ctrl-C after this many requests. */
  readonly maxCalls?: number;
}

export class Movers {
  readonly #world: World;
  readonly #jobs: Jobs;
  readonly #name: string;
  readonly #random: SimRandom;

  constructor(world: World, jobs: Jobs) {
    this.#world = world;
    this.#jobs = jobs;
    this.#name = jobs.tenant.name;
    this.#random = world.deployment.random.fork(`movers of ${this.#name}`);
  }

  /** Returns true if the tenant has moved. */
  async move(from: Site): Promise<boolean> {
    const [random, world] = [this.#random, this.#world];
    const to = this.#otherThan(from);
    const rivals = random.pick<Partial<Command>[]>([
      [],
      [],
      [{}],
      [{ cancel: true }],
      [{ cancel: true }, {}],
      [{ cancel: true, force: true }],
      [{ from: to, to: from, cancel: random.chance(0.5) }],
      [{ to: from, cancel: random.chance(0.5), force: true }],
    ]);
    const maxCalls = random.chance(0.3) ? random.between(4, 10) : Infinity;
    const [result] = await Promise.all([
      this.#run({ from, to, maxCalls }),
      ...rivals.map(async (rival) => {
        await world.pause(random, random.pick([50, 500, 2_000]));
        await this.#run({ from, to, ...rival });
      }),
    ]);
    if (isRaftError(result, "groupMoving")) {
      await world.pause(random, random.pick([500, 5_000, 25_000]));
    }
    for (const site of world.sites) await this.settle(site);
    return this.#jobs.tenant.home === to;
  }

  /**
   * Ends the move that a site lists, if any, as the errors advise.
   *
   * @param waits False if the group has no data, and so never serves again.
   */
  async settle(from: Site, { waits = true } = {}): Promise<void> {
    const { sites } = this.#world;
    const to = this.#otherThan(from);
    const { isExcused } = this.#expect();
    const expected = { what: `Ending the move of "${this.#name}"` };
    let advice: Partial<Command> = { cancel: this.#random.chance(0.4) };
    for (let failures = 0;; await this.#world.deployment.sleep(1_000)) {
      await from.retry(expected, (catalog) => catalog.open("none", WAIT));
      await this.#world.deployment.sleep(1);
      const entry = from.cluster.entries.all.get(this.#name);
      if (entry?.stage !== "active" || !entry.move) break;
      // The hosts revive the group once the operator has deleted the other copy.
      const isBlocked = from.cluster.entries.unclaimed(this.#name).length > 0;
      if (entry.isCanceled && (isBlocked || !waits)) break;
      const startedAt = this.#world.deployment.time.now;
      const result = await this.#run({
        from,
        to,
        ...advice,
        maxCalls: waits ? Infinity : 12,
      });
      if (!isRaftError(result, "groupMoving")) continue;
      const { message } = result;
      from.waiting.set(expected, message);
      // The operator cannot tell which copy is better, so either may stay.
      const advised = this.#readAdvice(message);
      advice = advised.length > 0 ? this.#random.pick(advised) : {};
      if (advice.cancel && message.includes("delete the group in")) {
        await this.#jobs.delete(to);
      }
      const isSteady = sites.every((one) => one.isSteadySince(startedAt));
      if (!isSteady || isExcused(startedAt)) continue;
      if (++failures > MAX_FAILURES) fail("progress", message);
    }
    from.waiting.delete(expected);
    const { entries } = from.cluster;
    if (entries.movedTo(this.#name)) this.#jobs.tenant.home = to;
  }

  /** Returns the commands in a message, unless they call a running cluster lost. */
  #readAdvice(message: string): Partial<Command>[] {
    const gone = this.#world.sites.flatMap(({ cluster, lost }) =>
      lost.map(({ deploymentName }) => deploymentName)
        .filter((name) => name !== cluster.deploymentName)
    );
    // For a destination that is silent, the runbook has the command.
    const commands = message.replace(
      /Only if "(.+)" is shut down for good, see docs/,
      "`balsa groups move --cancel --lost=$1`",
    ).match(/`balsa groups move [^`]*/g) ?? [];
    return commands.map((text) => ({
      cancel: text.includes("--cancel"),
      force: text.includes("--force"),
      lost: text.match(/(?<=--lost=)\S+/g) ?? [],
    })).filter(({ lost }) => lost.every((name) => gone.includes(name)));
  }

  async #run(command: Command): Promise<string | RaftError> {
    const { cancel = false, force = false, from, lost = [], to } = command;
    const { deployment, moves } = this.#world;
    const { faults } = this.#jobs;
    const { signal } = faults;
    let callsLeft = command.maxCalls ?? Infinity;
    let move: Move | undefined;
    let isInDoubt = lost.length > 0;
    const send = async <T>(site: Site, call: Call<T>): Promise<T> => {
      signal.throwIfAborted();
      if (callsLeft-- <= 0) throw new RaftError("forbidden", "Ctrl-C");
      await this.#world.pause(this.#random, faults.draw() ? 5_000 : 30);
      const result = await site.attempt(this.#expect(), (catalog, server) => {
        faults.called.set(site, server);
        return call(catalog, server);
      });
      if (isRaftError(result)) throw result;
      if (!faults.draw()) return result;
      throw new RaftError("stopped", "The response is lost");
    };
    // The mover would catch a violation that one of its steps throws.
    const violate = (message: string) =>
      deployment.spawn(() =>
        deployment.sleep(0).then(() => fail("catalog", message))
      );
    const stepsOf = (site: Site): RunStep => async (step, input) => {
      const plan = input as MovePlan;
      if (step === "begin" && !moves.has(plan.id)) {
        moves.set(plan.id, new Move(plan));
      } else if (step !== "admit" && step !== "describe") {
        move = present(moves.get(plan.id));
      }
      const isDecided = step === "decide" && move?.arrived !== undefined;
      if (isDecided && await to.onArrival()) callsLeft = 0;
      const isEnd = step === "finish" || step === "cancel";
      if (isEnd && from === to) violate("A cluster was its own destination");
      if (isEnd && isInDoubt) {
        present(move).isForced = true;
        deployment.marks.hit(`moveForced:${step as "cancel" | "finish"}`);
      }
      if (step === "fence") faults.inject("fencing", site);
      if (step === "finish" || step === "cancel") {
        faults.inject("decided", site);
      }
      const output = await send<unknown>(
        site,
        (_, server) =>
          present(site.viewOf(server).moves)[step](this.#name, input as never),
      );
      // Force has no effect unless the destination's response leaves a doubt.
      const { hasCopy, movedTo, verdict } = Object(output);
      isInDoubt ||= force && step === "decide" &&
        (verdict === "unknown" || hasCopy || movedTo !== undefined);
      // Only a recovery may undo a decision.
      const isRefused = verdict === "refused";
      if (isRefused && site.epoch === 0 && moves.get(plan.id)?.arrived) {
        violate(`The move ${plan.id} has arrived, and is also refused`);
      }
      return output as never;
    };
    const result = await runMover({
      name: this.#name,
      id: this.#world.newKey("move"),
      source: stepsOf(from),
      destination: stepsOf(to),
      findResponder: () => Promise.resolve(undefined),
      urls: to.name,
      cancel,
      force,
      lost,
      copy: (plan) => this.#copy(plan, command, send, signal),
      progress: () => {},
      sleep: (ms) => deployment.sleep(ms),
    }).catch((error) => {
      if (!isRaftError(error)) throw error;
      return error;
    });
    if (!isRaftError(result)) move?.report(cancel ? "canceled" : "finished");
    if (!isRaftError(result) && move) {
      deployment.marks.hit(cancel ? "moveCanceled" : "moveFinished");
    }
    return result;
  }

  async #copy(
    move: MovePlan,
    { from, to }: Command,
    send: <T>(site: Site, call: Call<T>) => Promise<T>,
    signal: AbortSignal,
  ): Promise<void> {
    const name = this.#name;
    this.#jobs.faults.inject("fenced", from);
    from.onFence();
    const chunks = await send(from, async (catalog, server) => {
      await catalog.open("none", WAIT);
      const member = from.viewOf(server).find(move.group);
      if (!member) throw new RaftError("unknownGroup", "It does not run here");
      const source = from.copies.all.get(move.group);
      const backup = await readChunks(await member.backup(WAIT));
      present(this.#world.moves.get(move.id)).source = source;
      if (this.#random.chance(0.5)) await member.snapshot();
      return backup;
    });
    await send(
      to,
      (_, server) =>
        present(to.viewOf(server).moves).receive(name, move, {
          backup: this.#stall(this.#jobs.stream(chunks, to, server), server),
          signal,
          timeoutMs: RESTORE_MS,
        }).catch((error) => {
          // The admin app responds with a 400.
          if (!isInstance(error, RangeError)) throw error;
          throw new RaftError("unsupported", error.message);
        }),
    );
  }

  /** Some uploads pause for so long that another mover preempts them. */
  async *#stall(
    chunks: AsyncIterable<Uint8Array>,
    { process }: Server,
  ): AsyncGenerator<Uint8Array> {
    let stalls = this.#random.chance(0.3);
    for await (const chunk of chunks) {
      yield chunk;
      if (!stalls || this.#random.chance(0.5)) continue;
      stalls = false;
      await process.outside(this.#world.deployment.sleep(3_000));
    }
  }

  #expect() {
    const all = this.#world.sites
      .map((site) => this.#jobs.tenant.expect(site, "Moving"));
    return {
      what: `Moving "${this.#name}"`,
      isExcused: (since: number) => all.some((one) => one.isExcused?.(since)),
    };
  }

  #otherThan(site: Site): Site {
    return present(this.#world.sites.find((one) => one !== site));
  }
}
