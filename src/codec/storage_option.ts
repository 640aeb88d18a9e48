/**
 * The schema of options that take a storage.
 *
 * @module
 */
import type * as z from "zod/mini";
import type { Storage } from "../contracts/storage.ts";
import { withMethods } from "./options.ts";

export const STORAGE: z.ZodMiniType<Storage, Storage> = withMethods<Storage>(
  "open",
  "write",
  "read",
  "readGroup",
  "compact",
  "snapshotWriter",
  "snapshotReader",
  "destroyGroup",
  "close",
);
