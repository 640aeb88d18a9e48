/**
 * The path of a file or a directory.
 *
 * @module
 */
import type * as z from "zod/mini";
import { type Slip, SLIPS, withoutSlips } from "./slips.ts";

export const PATH_SLIPS: readonly Slip[] = [
  ...SLIPS,
  // A program may have appended a file name.
  [/^["'“‘].*["'”’][/\\]/, "includes its quotes"],
  [/\s[/\\][^/\\]*$/, "has a space at the end of its folder"],
  [/^~([\w-]*[/\\]|$)/, "starts with a ~ that no shell has expanded"],
];

/** Returns a path's slip without the path, which may be a credential. */
export function findPathSlip(path: string): string | undefined {
  return PATH_SLIPS.find(([pattern]) => pattern.test(path))?.[1];
}

/**
 * Refuses a slip and never cleans it: the file system accepts all of them, so
 * the data may be at the path as it was given.
 */
export const PATH: z.ZodMiniString<string> = withoutSlips("a path", PATH_SLIPS);
