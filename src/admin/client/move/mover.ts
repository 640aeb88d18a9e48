/**
 * Moves a group between two clusters. `catalog/moves.ts` describes the protocol.
 * The mover keeps no state, so any number of them can run, die and run again.
 *
 * @module
 */
import type { MovePlan } from "../../../catalog/list/entries.ts";
import type {
  MoveStep,
  StepInput,
  StepOutput,
} from "../../../catalog/moves.ts";
import {
  actionOf,
  isRaftError,
  messageOf,
  MIN_FENCE_MS,
  RaftError,
  toClause,
} from "../../../contracts/errors.ts";
import { formatCommand } from "../../../util/quote_words.ts";
import { noop } from "../../../util/tasks.ts";
import { judge, judgeSilence, type Orders, Undecided } from "./judge.ts";

const POLL_MS = 250;
/** How long the mover waits for the source to serve again after a cancellation. */
const REVIVE_MS = 600_000;
/** The group is down while the mover runs, so a step outlasts an election. */
const MAX_ATTEMPTS = 4;
const RETRY_MS = 1_000;

/** Runs a step for the moving group on some host of a cluster. */
export type RunStep = <S extends MoveStep>(
  step: S,
  input: StepInput<S>,
) => Promise<StepOutput<S>>;

export interface MoverOptions extends Orders {
  /** Identifies the plan, if this mover begins one. */
  readonly id: string;
  readonly source: RunStep;
  readonly destination: RunStep;
  /** Returns a URL of the destination at which a member responds, if there is one. */
  readonly findResponder: () => Promise<string | undefined>;
  /** Streams the fenced group's backup into a restore at the destination. */
  readonly copy: (plan: MovePlan) => Promise<void>;
  readonly sleep: (ms: number) => Promise<void>;
  readonly progress: (text: string) => void;
}

/** Returns the deployment that serves the group. See `moveGroup` for the errors. */
export function runMover(options: MoverOptions): Promise<string> {
  return new Mover(options).run();
}

class Mover {
  readonly #options: MoverOptions;
  readonly #action: string;
  /** Resolves once the fence is old enough for `groupMoved`. */
  #fenceAged: Promise<void> | undefined;

  constructor(options: MoverOptions) {
    const verb = options.cancel ? "cancel the move of" : "move";
    this.#options = options;
    this.#action = `Cannot ${verb} group ${JSON.stringify(options.name)}`;
  }

  async run(): Promise<string> {
    const { cancel, progress, source } = this.#options;
    progress("checking both clusters");
    const found = await source("describe", null);
    const planned = found.plan ?? await this.#prepare(found);
    if (typeof planned === "string") return planned;
    const plan = found.plan ?? await this.#begin(planned);
    const { failure, to } = await this.#decide(plan, found)
      .catch((error) => Promise.reject(this.#unfinished(error)));
    const ending = to ? this.#finish({ ...plan, to }) : this.#cancel(plan);
    await ending.catch((error) => {
      throw isRaftError(error, "conflict") ? error : this.#unfinished(error);
    });
    if (to || cancel) return to ?? found.deployment;
    throw new RaftError(
      isRaftError(failure) && failure.code !== "groupMoving"
        ? failure.code
        : "conflict",
      `${this.#action}, so the move is canceled, and "${found.deployment}" serves it again: ${
        messageOf(failure ?? "An earlier command canceled it")
      }`,
      { cause: failure, outcome: "notAppended" },
    );
  }

  /** Returns a new plan, or the group's deployment if there is nothing to do. */
  async #prepare(
    { deployment, movedTo, state }: StepOutput<"describe">,
  ): Promise<MovePlan | string> {
    const { cancel, destination, id } = this.#options;
    const refuse = (code: RaftError["code"], reason: string) =>
      new RaftError(code, `${this.#action}: ${reason}`, {
        movedTo,
        outcome: "notAppended",
      });
    if (state === undefined && movedTo === undefined) {
      throw refuse(
        "unknownGroup",
        `"${deployment}" has no group with this name`,
      );
    }
    if (state && cancel) return deployment;
    const there = await destination("describe", null);
    const { clusterId, deployment: to, revision } = there;
    if (state === undefined) {
      if (to === movedTo && there.state && !there.plan && !cancel) return to;
      const sequel = there.plan
        ? `. "${to}" has an unfinished move of it to "${there.plan.to}", so use "${to}" as the source`
        : to === movedTo && !there.state
        ? ", which no longer has it"
        : "";
      throw refuse(
        "groupMoved",
        `it has already moved to "${movedTo}"${sequel}`,
      );
    }
    if (to === deployment) {
      throw refuse(
        "identityMismatch",
        `the source and the destination both have the deployment name "${to}"`,
      );
    }
    await destination("admit", state);
    // A new field in the plan would stop the hosts of earlier releases.
    const planId = revision === undefined ? id : `${id}@${revision}`;
    return { id: planId, group: state.group, to, clusterId };
  }

  #begin(plan: MovePlan): Promise<MovePlan> {
    const { source } = this.#options;
    return source("begin", plan).catch((error) => {
      if (isRaftError(error) && error.outcome === "notAppended") throw error;
      // The plan may be recorded, and then the group is down.
      return this.#retry(source, "begin", plan).catch((error) => {
        throw this.#unfinished(error);
      });
    });
  }

  /**
   * Returns the destination's deployment if the group has arrived there, and
   * otherwise why it never will.
   */
  async #decide(
    plan: MovePlan,
    source: StepOutput<"describe">,
  ): Promise<{ to?: string | undefined; failure?: unknown }> {
    const { cancel, findResponder } = this.#options;
    // The operator cannot vouch for a move that had not begun.
    const orders = plan === source.plan
      ? this.#options
      : { ...this.#options, force: false, lost: [] };
    // Cancel after any failure, because that is the fastest way to serve again.
    const failure = cancel
      ? undefined
      : await this.#copy(plan).catch((error) => error);
    const arrival = await this.#ask("decide", plan).catch(async (error) => {
      if (!(cancel && isRaftError(error, "unreachable"))) throw error;
      judgeSilence(orders, plan, { error, responder: await findResponder() });
    });
    if (arrival === undefined) return {};
    return { failure, to: judge(orders, plan, { arrival, source }) };
  }

  async #copy(plan: MovePlan): Promise<void> {
    const { copy, destination, id, progress, sleep, source } = this.#options;
    // Preempt only once, so that two slow movers cannot take turns forever. If it
    // fails, a dead mover's upload times out instead.
    const isOwn = plan.id.split("@")[0] === id;
    if (!isOwn) await destination("preempt", plan).catch(noop);
    while ((await this.#ask("inspect", plan)).verdict === "awaited") {
      progress("fencing the group");
      await this.#retry(source, "fence", plan);
      this.#fenceAged ??= sleep(MIN_FENCE_MS);
      try {
        return await copy(plan);
      } catch (error) {
        // A host runs only a few backups and restores at a time. Another mover
        // may also have preempted this upload.
        if (!isRaftError(error, "overloaded")) throw error;
        await sleep(POLL_MS);
      }
    }
  }

  /** Waits for a restore of the name, which may be another mover's or a dead one's. */
  async #ask(step: "decide" | "inspect", plan: MovePlan) {
    const { destination, progress, sleep } = this.#options;
    for (;; await sleep(POLL_MS)) {
      const arrival = await this.#retry(destination, step, plan);
      if (arrival.verdict !== "restoring") return arrival;
      progress("waiting for an earlier upload to end");
    }
  }

  async #finish(plan: MovePlan): Promise<void> {
    const { progress, sleep, source } = this.#options;
    progress("deleting the source's copy");
    await (this.#fenceAged ?? sleep(MIN_FENCE_MS));
    await this.#retry(source, "finish", plan);
  }

  async #cancel(plan: MovePlan): Promise<void> {
    const { name, progress, sleep, source } = this.#options;
    progress("restoring the group in the source");
    for (let waitedMs = 0; waitedMs < REVIVE_MS; waitedMs += POLL_MS) {
      const found = await this.#retry(source, "describe", null);
      // A recovery of the source may lose the cancellation, so keep repeating it.
      // Once the move has ended, this step waits for the other hosts to catch up.
      await this.#retry(source, "cancel", plan);
      if (found.plan?.id !== plan.id) return;
      await sleep(POLL_MS);
    }
    const { "to-token-file": _, ...flags } = this.#options.connection ?? {};
    throw new Error(
      `The group is still fenced in the source. Run ${
        formatCommand("explain", [], { group: name, ...flags })
      } to see why`,
    );
  }

  async #retry<S extends MoveStep>(
    run: RunStep,
    step: S,
    input: StepInput<S>,
  ): Promise<StepOutput<S>> {
    for (let attempt = 1;; attempt++) {
      try {
        return await run(step, input);
      } catch (error) {
        const isTransient = isRaftError(error) && error.retryable;
        if (!isTransient || attempt === MAX_ATTEMPTS) throw error;
        await this.#options.sleep(RETRY_MS);
      }
    }
  }

  #unfinished(cause: unknown): RaftError {
    // A member's error arrives as a whole sentence, which names its own action.
    const failure = !isRaftError(cause)
      ? `${this.#action}: ${messageOf(cause)}`
      : actionOf(cause) === undefined
      ? cause.message
      : `${this.#action}: ${toClause(cause)}`;
    const advice = cause instanceof Undecided
      ? ""
      : this.#options.cancel
      ? ". Run the command again"
      : ". Run the command again to finish it, or with --cancel to undo it";
    return new RaftError(
      "groupMoving",
      `${failure}. The move is unfinished, and the source refuses all calls to the group${advice}`,
      { cause, outcome: "unknown" },
    );
  }
}
