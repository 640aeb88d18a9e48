/**
 * Reports the steps of the reconciliation that fail or take too long, to the
 * application and in the host's list of problems.
 *
 * @module
 */
import { isRaftError, messageOf, RaftError } from "../../contracts/errors.ts";
import type { Problem } from "../../contracts/problems.ts";
import type { GroupId } from "../../core/types.ts";
import type { LocalHost } from "../../host/local_host.ts";
import { type CatalogEntry, ownerOf } from "../list/entries.ts";
import { describePending, describeUnclaimed } from "../list/pending.ts";
import type { CatalogProblem } from "../types.ts";
import { phraseOf, privately, worded } from "../../util/phrase.ts";
import type { GroupStep } from "./group_steps.ts";

/** A change that stays at one stage for longer is listed as a problem. */
const STUCK_MS = 15_000;

/** A problem leaves the list once this returns false. */
type IsOngoing = () => boolean;

export class StepProblems {
  readonly #host: LocalHost;
  readonly #onProblem: ((problem: CatalogProblem) => void) | undefined;
  /** The latest problem of each step. */
  readonly #latest = new Map<string, [CatalogProblem, IsOngoing]>();
  /** When this host first saw each unfinished stage. */
  readonly #pendingSince = new WeakMap<CatalogEntry, number>();

  constructor(host: LocalHost, onProblem?: (problem: CatalogProblem) => void) {
    this.#host = host;
    this.#onProblem = onProblem;
  }

  /** @param only Leaves out the problems of other names. */
  list(only?: string): Problem[] {
    const problems: Problem[] = [];
    for (const [subject, [problem, isOngoing]] of this.#latest) {
      if (!isOngoing()) this.#latest.delete(subject);
      else if (only === undefined || only === problem.name) {
        const words = phraseOf(problem);
        problems.push({ code: "catalogBlocked", subject, ...worded`${words}` });
      }
    }
    return problems;
  }

  reportFailure(
    action: string,
    group: string | GroupId,
    cause: unknown,
    isOngoing: IsOngoing,
  ): void {
    if (isRaftError(cause, "stopped")) return;
    const step = `${action} group ${JSON.stringify(group)}`;
    const name = typeof group === "string" ? group : null;
    const text = worded`Cannot ${step}: ${privately(messageOf(cause))}`;
    this.#report(`failure to ${step}`, { name, ...text, cause }, isOngoing);
  }

  reportOverdue(step: GroupStep): void {
    const { action, group, limitMs, name = null } = step;
    const verb = action === "start" ? "starting" : "deleting";
    const which = `${verb} group ${JSON.stringify(name ?? group)}`;
    const message =
      `Still ${which}: it is taking more than ${limitMs} ms. This is normal for a large group. Otherwise, check its state machine and the disk`;
    this.#report(
      // During a restore, two groups have the same name.
      `delay in ${which}, number ${group}`,
      { name, message, cause: new RaftError("timeout", message) },
      () => step.state === "overdue",
    );
  }

  /** Reports data that has neither an entry nor an end reason. */
  reportUnlisted(group: GroupId, isOngoing: IsOngoing): void {
    const message =
      `Keeping the data of group ${group}, because the catalog neither lists it nor records its deletion`;
    const problem = { name: null, message, cause: undefined };
    this.#report(`unlisted group ${group}`, problem, isOngoing);
  }

  /** Must be called repeatedly while an entry is unfinished. */
  reportIfStuck(entry: CatalogEntry, isOngoing: IsOngoing): void {
    const now = this.#host.clock.now();
    const since = this.#pendingSince.getOrInsert(entry, now);
    // A large backup can take minutes to load, and its call has a time limit.
    const isStuck = entry.stage !== "restoring" && now - since > STUCK_MS;
    const message = entry.stage === "unclaimed"
      ? describeUnclaimed(entry)
      : isStuck && describePending(entry);
    if (!message) return;
    const step = `unfinished change of ${JSON.stringify(entry.name)}`;
    const problem = {
      name: ownerOf(entry),
      ...worded`${message}`,
      cause: undefined,
    };
    this.#report(step, problem, isOngoing);
  }

  /**
   * Reports a problem, unless the step failed with the same message before. A
   * step may fail every second.
   */
  #report(step: string, problem: CatalogProblem, isOngoing: IsOngoing): void {
    const [known] = this.#latest.get(step) ?? [];
    this.#latest.set(step, [problem, isOngoing]);
    if (known?.message === problem.message) return;
    this.#host.problems.review();
    try {
      this.#onProblem?.(problem);
    } catch {
      // Already logged. A faulty callback must not affect other groups.
    }
  }
}
