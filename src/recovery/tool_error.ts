/**
 * The error that a recovery tool throws when it refuses to run.
 *
 * @module
 */
import { brandClass } from "../util/brand.ts";

/**
 * Thrown if a recovery operation, such as a restore, refuses to run, for
 * example because a process uses the directory. Nothing was changed.
 */
export class ToolError extends Error {
  static {
    brandClass(this, "ToolError");
  }

  /** Creates the error with a human-readable message. */
  constructor(message: string) {
    super(message);
    this.name = "ToolError";
  }
}
