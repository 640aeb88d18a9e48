/**
 * The current problems of a member or a host. They are derived from their
 * sources on each review, so nothing has to clear them.
 *
 * @module
 */
import type { Problem } from "./problems.ts";
import type { StopReason } from "./status.ts";
import { abbreviate, escapeControls, type Log } from "../util/log.ts";
import {
  partsOf,
  Phrase,
  phraseOf,
  privately,
  type Words,
} from "../util/phrase.ts";

type ProblemSource = () => readonly Problem[];

/** Messages can quote user data, and travel in every dashboard report. */
const MAX_MESSAGE_LENGTH = 2_000;

/**
 * Adding memory helps only with the default quota, which depends on the memory.
 */
export const QUOTA_ADVICE =
  "Delete data, or raise limits.maxStateBytes if it is set, and otherwise add memory";

/** The stop reasons that quote no other error, and so have no paths. */
const PUBLIC_STOPS = ["stopped", "removed", "replacedDisk", "diverged"];

/** Returns the text that the log, `explain()` and the dashboard all show. */
export function formatProblem(problem: Problem): Words {
  const { code, message } = problem;
  const words = code === "custom" ? privately(message) : phraseOf(problem);
  const parts = partsOf(words).map((part) => ({
    ...part,
    text: escapeControls(abbreviate(part.text, MAX_MESSAGE_LENGTH)),
  }));
  return new Phrase({ text: `${code}: ` }, ...parts);
}

export function formatStop({ code, message }: StopReason): Words {
  if (PUBLIC_STOPS.includes(code)) return message;
  return privately(message, `${code} [see the log]`);
}

export class ProblemList {
  /** Receives a line when a problem begins or ends. */
  log: Log;
  #sources: readonly ProblemSource[] = [];
  #known: readonly Problem[] = [];
  readonly #onChange: (() => void) | undefined;

  /** @param onChange Called when a problem begins or ends. */
  constructor(log: Log, onChange?: () => void) {
    this.log = log;
    this.#onChange = onChange;
  }

  /** As of the last review. */
  get isEmpty(): boolean {
    return this.#known.length === 0;
  }

  /** Returns a function that removes the source again. */
  add(source: ProblemSource): () => void {
    this.#sources = [...this.#sources, source];
    return () => {
      this.#sources = this.#sources.filter((other) => other !== source);
      this.review();
    };
  }

  /** Empties the list without logging its problems as resolved. */
  close(): void {
    this.#sources = this.#known = [];
  }

  /** Returns the current problems, and logs those that have begun or ended. */
  review(): readonly Problem[] {
    const found = this.#sources.flatMap((source) => source());
    if (found.length === 0 && this.isEmpty) return this.#known;
    const begun = subtract(found, this.#known);
    const ended = subtract(this.#known, found);
    this.#known = found.map(({ cause: _, ...problem }) => problem);
    const { log } = this;
    // Both are warnings, so that a log that shows the start also shows the end.
    const warn = ({ cause, code }: Problem, text: string) =>
      log.write("warn", code, `${log.subject}: ${text}`, { cause });
    for (const old of ended) warn(old, `resolved: ${identify(old)}`);
    for (const problem of begun) warn(problem, `${formatProblem(problem)}`);
    if (begun.length + ended.length > 0) this.#onChange?.();
    return this.#known;
  }
}

function identify({ code, subject }: Problem): string {
  return subject === undefined ? code : `${code} (${subject})`;
}

function subtract(
  all: readonly Problem[],
  some: readonly Problem[],
): Problem[] {
  const excluded = new Set(some.map(identify));
  return all.filter((problem) => !excluded.has(identify(problem)));
}

/** The key of {@linkcode ProblemOwner}, which keeps it out of the public API. */
export const PROBLEMS: unique symbol = Symbol.for("@balsa/raft/problems");

/** A member whose problem list other parts of the library can add to. */
export interface ProblemOwner {
  readonly [PROBLEMS]: ProblemList;
}

/** Returns `undefined` for an application's stand-in for a member. */
export function findProblemList(member: object): ProblemList | undefined {
  return (member as Partial<ProblemOwner>)[PROBLEMS];
}
