/**
 * Turns a write that found no room into an error. The log and the sessions keep
 * the result `full`, which a caller could mistake for a success.
 *
 * @module
 */
import { RaftError } from "../../contracts/errors.ts";
import type { KvResult } from "./types.ts";

const REASON =
  "the store has reached the quota of its group or host. Delete keys, or raise `limits.maxStateBytes`";

/** See `LoggedQuotaHooks.refusalOf`. A control entry has no result. */
export function refusalOf(result: KvResult | undefined): RaftError | undefined {
  if (result?.type === "full") {
    const message = `Cannot write: ${REASON}`;
    return new RaftError("storeFull", message, { outcome: "notAppended" });
  }
  if (result?.type !== "batch") return undefined;
  const { results } = result;
  const { length } = results.filter(({ type }) => type === "full");
  if (length === 0) return undefined;
  return new RaftError(
    "storeFull",
    `Cannot run ${length} of ${results.length} commands of the batch: ${REASON}`,
    {
      cause: result,
      outcome: length === results.length ? "notAppended" : "unknown",
    },
  );
}
