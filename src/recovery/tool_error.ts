/**
 * The error of a tool that refuses to run.
 *
 * @module
 */
import { brandClass } from "../util/brand.ts";

/**
 * Thrown if a tool refuses to run, for example because a process uses the
 * directory. Nothing was changed.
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
