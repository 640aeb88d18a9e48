/**
 * The path of a file or a directory.
 *
 * @module
 */
import type * as z from "zod/mini";
import { SLIPS, withoutSlips } from "./slips.ts";

/**
 * Refuses a slip and never cleans it: the file system accepts all of them, so
 * the data may be at the path as it was given.
 */
export const PATH: z.ZodMiniString<string> = withoutSlips("a path", [
  ...SLIPS,
  // A program may have appended a file name.
  [/^["'“‘].*["'”’][/\\]/, "includes its quotes"],
  [/^~([\w-]*[/\\]|$)/, "starts with a ~ that no shell has expanded"],
]);
