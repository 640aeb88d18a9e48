/**
 * The conditions that need an operator's or a developer's attention.
 *
 * @module
 */

/** Something that is wrong now. It is listed for as long as its cause lasts. */
export interface Problem {
  /** A fixed name for alerts, such as `timerFailed`. */
  readonly code: string;
  /** What is wrong, and what to do about it. */
  readonly message: string;
  /** Tells problems with the same code apart, such as a command's name. */
  readonly subject?: string | undefined;
  /** An error whose stack is logged. `RaftGroup.problems` omits it. */
  readonly cause?: unknown;
}
