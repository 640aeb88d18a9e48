/**
 * Follows queries through `member.live` and `client.live`, and finds each result in
 * the history of the cards.
 *
 * @module
 */
import { isRaftError } from "../../../../src/contracts/errors.ts";
import type { MemberId } from "../../../../src/core/types.ts";
import type { MarkCounter } from "../../../../src/simulator/base/marks.ts";
import { SimRandom } from "../../../../src/simulator/base/prng.ts";
import {
  recoveryTimeoutMs,
  until,
} from "../../../../src/simulator/liveness/until.ts";
import type { Simulation } from "../../../../src/simulator/simulation.ts";
import type { SimGroup } from "../../../../src/simulator/world/group.ts";
import { describeData } from "../../../../src/testing/describe_data.ts";
import { isSame } from "../../../../src/util/is_same.ts";
import type { BankMark } from "../marks.ts";
import type { CardHistory } from "./card_checks.ts";
import { ACCOUNT_COUNT, type CardQuery, CODES } from "./cards.ts";

const MAX_THINK_MS = 2_000;
/** Probability that a reader turns to another query after thinking. */
const LEAVE_RATE = 0.15;
/** Fraction of results that keep their consumer busy. */
const BUSY_RATE = 0.15;
/** A remote client may depend on a member that is cut off until the stream is renewed. */
const RENEWAL_MS = 90_000;

/** The `live` of a member or a client. */
export type LiveMethods = Readonly<
  Record<
    string,
    (input: unknown, options: { signal: AbortSignal }) => AsyncIterable<unknown>
  >
>;

/** Where an iteration runs. */
export interface LiveSource {
  readonly name: string;
  readonly live: LiveMethods;
  /** Runs code in the process of the source, unless that has ended. */
  enter(run: () => void): void;
  /** A killed process may keep running briefly, unseen by the history. */
  isKilled?(): boolean;
  /** True if an iteration cannot be expected to go on. */
  isGone(): boolean;
  /** Returns the sender of the latest result, for a remote source. */
  sender?(): MemberId;
}

export interface LiveParts {
  readonly group: SimGroup;
  readonly history: CardHistory;
  readonly marks: MarkCounter<BankMark>;
  readonly random: SimRandom;
}

interface Iteration {
  readonly source: LiveSource;
  readonly query: CardQuery;
  readonly controller: AbortController;
  last?: { readonly result: unknown; readonly by?: MemberId | undefined };
  isOver: boolean;
}

/** Follows one query at a time, and begins anew when an iteration has ended. */
export class LiveReader {
  readonly #parts: LiveParts;
  readonly #chooseSource: () => LiveSource | undefined;
  #iteration: Iteration | undefined;
  #isStopped = false;

  constructor(parts: LiveParts, chooseSource: () => LiveSource | undefined) {
    this.#parts = parts;
    this.#chooseSource = chooseSource;
    this.#think();
  }

  /** Waits until the last result is that of the newest state. */
  async awaitCurrent(world: Simulation): Promise<void> {
    const { history } = this.#parts;
    await until(world, () => {
      const { last, query } = this.#iteration ?? {};
      return last !== undefined && query !== undefined &&
        isSame(last.result, history.answerAt(history.latest, query));
    }, {
      limitMs: recoveryTimeoutMs(world) + RENEWAL_MS,
      describe: () => {
        const { last, query, source } = this.#iteration ?? {};
        return `the live query ${
          describeData(query)
        } of ${source?.name} is outdated: ${describeData(last)}`;
      },
    });
  }

  stop(): void {
    this.#isStopped = true;
    this.#leave();
  }

  #think(): void {
    const { group: { time, world }, random } = this.#parts;
    time.later(random.below(MAX_THINK_MS), { type: "client" }, () => {
      if (this.#isStopped) return;
      this.#think();
      const current = this.#iteration;
      if (current === undefined) return this.#begin();
      const isBored = !world.isCalm && random.chance(LEAVE_RATE);
      if (isBored || current.isOver || current.source.isGone()) this.#leave();
    });
  }

  #leave(): void {
    const { controller, source } = this.#iteration ?? {};
    this.#iteration = undefined;
    source?.enter(() => controller?.abort());
  }

  #begin(): void {
    const { time } = this.#parts.group;
    const source = this.#chooseSource();
    if (source === undefined) return;
    const iteration: Iteration = this.#iteration = {
      source,
      query: this.#chooseQuery(),
      controller: new AbortController(),
      isOver: false,
    };
    source.enter(() => {
      this.#follow(iteration).catch((error) => {
        if (!isRaftError(error)) time.fail(error);
        else if (error.retryable) this.#parts.marks.hit("liveFailed");
      }).finally(() => iteration.isOver = true);
    });
  }

  /** Favours the results that have just changed, which reveal a stale read. */
  #chooseQuery(): CardQuery {
    const { history, random } = this.#parts;
    const { latest } = history;
    const hasChanged = (query: CardQuery) =>
      !isSame(
        history.answerAt(latest, query),
        history.answerAt(latest - 1, query),
      );
    const queries = Array.from({ length: 8 }, () => drawQuery(random));
    return queries.find(hasChanged) ?? drawQuery(random);
  }

  async #follow(iteration: Iteration): Promise<void> {
    const { group, history, marks, random } = this.#parts;
    const { controller: { signal }, query, source } = iteration;
    const [term, method] = [
      group.leader()?.core?.term,
      source.live[query.name],
    ];
    // The first result is linearizable.
    let position = history.latest;
    // `WatchedMachine` unwraps the query. A witness has no methods.
    for await (const result of method?.({ query }, { signal }) ?? []) {
      if (source.isKilled?.()) return;
      position = history.locate(query, result, position, source.name);
      const [{ last }, by] = [iteration, source.sender?.()];
      iteration.last = { result, by };
      if (last === undefined) continue;
      marks.hit(by === undefined ? "liveUpdated" : "liveUpdatedRemotely");
      if (by !== last.by) marks.hit("liveChangedMember");
      if ((group.leader()?.core?.term ?? 0) > (term ?? Infinity)) {
        marks.hit("liveOutlastedLeader");
      }
      if (!random.chance(BUSY_RATE)) continue;
      await new Promise<void>((resume) => {
        const delayMs = random.below(MAX_THINK_MS);
        group.time.later(
          delayMs,
          { type: "client" },
          () => source.enter(resume),
        );
      });
    }
  }
}

/** Starts the readers of `member.live`. They stay while the group quiesces. */
export function startLiveReaders(
  world: Simulation,
  given: Omit<LiveParts, "random">,
): void {
  const label = `live ${given.group.group}`;
  const parts = {
    ...given,
    random: new SimRandom(world.options.seed).fork(label),
  };
  // A reader keeps its host from hibernating, so some groups have none.
  for (let left = parts.random.pick([0, 2, 3]); left > 0; left--) {
    const reader = new LiveReader(parts, () => chooseMember(parts));
    given.group.hasLiveReaders = true;
    world.finalChecks.push(() => reader.awaitCurrent(world));
  }
}

/** Once the faults have ended, only a member with the current data will do. */
function chooseMember(
  { group, marks, random }: LiveParts,
): LiveSource | undefined {
  const { links } = group.world;
  const eligible = () =>
    group.world.isCalm
      ? group.settledMembers().filter(({ id }) =>
        !group.oracle.committed.isWitness(id)
      )
      : group.members;
  const { lastIndex } = group.oracle.committed;
  const behind = eligible()
    .filter(({ core }) => core !== undefined && core.appliedIndex < lastIndex);
  // Only these could answer with a state from before the iteration.
  const prefersBehind = behind.length > 0 && random.chance(0.7);
  const member = random.pick(prefersBehind ? behind : eligible());
  const { handle, host: { process }, id } = member;
  if (links.wake(id, () => {}) || handle === undefined) return undefined;
  return {
    name: `member ${id}`,
    live: handle.live as LiveMethods,
    enter: (run) => process.enter(run),
    isKilled: () => process.isOver,
    isGone() {
      if (member.core?.quiesced) marks.hit("liveWhileQuiesced");
      return member.handle !== handle || !eligible().includes(member);
    },
  };
}

function drawQuery(random: SimRandom): CardQuery {
  const name = random.pick(
    ["topCards", "topCards", "cardCount", "findCard"] as const,
  );
  return name === "findCard"
    ? { name, input: random.pick(CODES) }
    : { name, input: random.below(ACCOUNT_COUNT) };
}
