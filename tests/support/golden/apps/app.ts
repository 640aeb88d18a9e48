/**
 * The programs that are frozen after `kill -9` under load. They use only public
 * APIs, so that the same files run on an earlier commit.
 *
 * @module
 */
import { createHash } from "node:crypto";

export const DEPLOYMENT = "golden";
export const RESTORED = "restored";
export const TIMEOUT = { timeoutMs: 60_000 };

/** A program that stores rows, each a name with a text. */
export interface App {
  readonly name: string;
  /** Starts all members. An empty directory becomes a new deployment. */
  open(directory: string): Promise<Running>;
  /** Starts a new deployment from a backup. */
  restore(file: string): Promise<Running>;
  /** True if it is killed between the log entries of one large write. */
  readonly diesInWrite?: boolean;
}

export interface Running extends AsyncDisposable {
  /** Successive calls go to different members or groups. */
  add(name: string, text: string): Promise<unknown>;
  read(): Promise<Content>;
  /** Makes a change that relies on stored state other than the rows. */
  advance(): Promise<void>;
  snapshot(): Promise<unknown>;
  backUp(file: string): Promise<void>;
  /** Returns how far this process has applied the log. */
  appliedIndex?(): number;
  /** Sends SIGKILL to the processes that it has started. */
  killChildren?(): Promise<void>;
}

export interface Content {
  readonly rows: readonly (readonly [name: string, text: string])[];
  /** Everything else that is stored. `add` does not change it. */
  readonly facts: unknown;
}

/** The digests of texts, by the names of their rows. */
export type Digests = Record<string, string>;

/** What a program has recorded just before it was killed. */
export interface Expected {
  readonly facts: unknown;
  /** The rows of its backup. */
  readonly backup: Digests;
  /** The rows whose writes had resolved. */
  readonly acknowledged: Digests;
  /** The rows that it was writing. Each is either whole or missing. */
  readonly pending: Digests;
}

export function digest(text: string): string {
  return createHash("sha256").update(text).digest("hex").slice(0, 16);
}
