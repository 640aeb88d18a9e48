/**
 * The numbers of the groups. The name of each group in the catalog is its number.
 *
 * @module
 */
import * as z from "zod";
import { pathOf } from "./request.ts";

/** Prefix of the paths of groups. */
export const GROUP_PREFIX = "/groups/";
/** The first group of a server, which lists the others. */
export const FIRST_GROUP = 1;
/** The number of a group. Paths contain at most 15 digits. */
export const groupSchema: z.ZodType<number> = z.int().min(1)
  .max(999_999_999_999_999);

/** The prefix of a group, in front of one of its routes. */
const GROUP_PATH = /^\/groups\/([1-9]\d{0,14})(?=\/)/;

/**
 * Returns the group that a path belongs to, and the path without the prefix of
 * the group.
 */
export function splitPath(target: string): {
  readonly group: number;
  readonly path: string;
} {
  const path = pathOf(target);
  const match = path.startsWith(GROUP_PREFIX) ? GROUP_PATH.exec(path) : null;
  return match === null
    ? { group: FIRST_GROUP, path }
    : { group: Number(match[1]), path: path.slice(match[0].length) };
}
