/**
 * Records what operators do to the data.
 *
 * @module
 */
import { createHash } from "node:crypto";
import type { Context } from "hono";
import type { AnyGroup } from "../host/raft_group.ts";
import { logOf } from "../util/log.ts";
import { describeFailure } from "./http_error.ts";

/**
 * Logs an action and its outcome. Error messages stay out: they can quote values.
 *
 * @param event Each has its own rate limit, so reads cannot hide a write.
 */
export async function audit<T>(
  context: Context,
  { group, host, id }: AnyGroup,
  action: string,
  run: () => Promise<T>,
  event: "operatorWrite" | "operatorRead" = "operatorWrite",
): Promise<T> {
  // A restore outlasts its request, whose headers are then gone on Deno.
  const operator = identify(context);
  let outcome = "done";
  try {
    return await run();
  } catch (thrown) {
    const { error } = describeFailure(thrown, "POST").body;
    const verdict = error.outcome === "unknown" ? "outcome unknown" : "refused";
    outcome = `${verdict} (${error.code})`;
    throw thrown;
  } finally {
    const log = logOf(host).ofMember(group, id);
    const line = `${operator} asked to ${action}: ${outcome}`;
    log.write("warn", event, `${log.subject}: ${line}`);
  }
}

/** The hash tells tokens apart, but is too short to confirm a guess. */
export function identify({ req }: Context): string {
  const token = req.header("authorization")?.split(" ").at(-1);
  if (token === undefined) return "an operator without a token";
  const hash = createHash("sha256").update(token).digest("hex");
  return `the operator with token ${hash.slice(0, 4)}`;
}
