/**
 * The names and CSS classes of what a frame contains.
 *
 * @module
 */
import type { Flight, MemberFrame } from "../model/frame.ts";
import { labelOf } from "../model/registers.ts";

type Message = Flight["message"];

const TERM_COLOURS = 6;
/** The heading shows these, or they matter only to leases and bootstrapping. */
const HIDDEN_FIELDS =
  /^(?:type|from|to|sentAt|leaseMs|bootstrapConf)$|timestamp/i;

export function termClass(term: number): string {
  return term === 0 ? "" : `term-${term % TERM_COLOURS}`;
}

export function roleName({ role }: MemberFrame): string {
  return role === "preCandidate" ? "pre-candidate" : role;
}

export function messageName({ type, from, to }: Message): string {
  return `${type} from S${from} to S${to}`;
}

export function messageKind({ type }: Message): string {
  if (type.includes("Vote")) return "vote";
  if (type.startsWith("heartbeat")) return "heartbeat";
  return type.startsWith("append") ? "append" : "forward";
}

export function messageFields(message: Message): [string, string][] {
  const fields: Record<string, unknown> = { ...message };
  if (message.type === "appendEntries") {
    fields["entries"] = message.entries
      .map((entry) => `${labelOf(entry)} (term ${entry.term})`)
      .join(", ") || "none";
  }
  return Object.entries(fields)
    .filter(([name, value]) =>
      !HIDDEN_FIELDS.test(name) && value !== undefined &&
      typeof value !== "object"
    )
    .map(([name, value]) => [name, String(value)]);
}
