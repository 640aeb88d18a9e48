/**
 * Records what operators do to the data.
 *
 * @module
 */
import { createHash } from "node:crypto";
import type { Context } from "hono";
import type { AnyGroup } from "../../host/raft_group.ts";
import { directoryOf } from "../../host/access.ts";
import { logOf } from "../../util/log.ts";
import { describeFailure } from "../http_error.ts";

/**
 * Logs an action and its outcome. Error messages are not logged, because they
 * can quote user data.
 *
 * @param event Each event has its own rate limit, so many reads cannot suppress
 * the log line of a write.
 */
export async function audit<T>(
  context: Context,
  { group, host, id }: AnyGroup,
  action: string,
  run: () => Promise<T>,
  event: "operatorWrite" | "operatorRead" = "operatorWrite",
): Promise<T> {
  // Read the token now. A restore outlasts its request, and Deno discards the
  // headers when a request ends.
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
    const selector = directoryOf(host).selectorOf(group);
    const log = logOf(host).ofMember(group, id, selector);
    const line = `${operator} asked to ${action}: ${outcome}`;
    log.write("warn", event, `${log.subject}: ${line}`);
  }
}

/**
 * Names the operator by a hash of the token. The hash is long enough to tell
 * tokens apart, but too short to confirm a guessed token.
 */
export function identify({ req }: Context): string {
  const token = req.header("authorization")?.split(" ").at(-1);
  if (token === undefined) return "an operator without a token";
  const hash = createHash("sha256").update(token).digest("hex");
  return `the operator with token ${hash.slice(0, 4)}`;
}
