/**
 * The `calls` command, which shows where the handlers spend their time.
 *
 * @module
 */
import { callsSchema } from "../admin/schemas.ts";
import { NEAR_LIMIT } from "../contracts/call_stats.ts";
import { type Describe, formatter } from "./command.ts";
import { formatMs, formatTable } from "./output.ts";

const TITLES = "KIND CALLS ERRORS TIME MS/CALL ROWS/CALL LIMIT NAME".split(" ");

export const formatCalls: Describe = formatter(callsSchema, (body) => {
  const rows = body.calls.map(({ calls, limitUsed, ms, ...call }) => [
    call.kind,
    `${calls}`,
    `${call.errors}`,
    formatMs(ms),
    (ms / (calls || 1)).toFixed(2),
    (call.rows / (calls || 1)).toFixed(1),
    `${Math.floor(100 * limitUsed)}%${limitUsed > NEAR_LIMIT ? " !" : ""}`,
    call.name,
  ]);
  const notes = body.missing.map((id) => `member ${id} is not included`);
  return [...formatTable([TITLES, ...rows]), ...notes];
});
