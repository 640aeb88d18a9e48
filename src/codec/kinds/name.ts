/**
 * The name of something new, such as a deployment or a group.
 *
 * @module
 */
import type * as z from "zod/mini";
import { withoutSlips } from "./slips.ts";

/**
 * Refuses a slip and never cleans it, because the cleaned text would name
 * something else. Stored names may have slips, so check only new ones.
 */
export const NEW_NAME: z.ZodMiniString<string> = withoutSlips("a plain name");
