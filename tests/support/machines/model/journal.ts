/** Records what happens in a run, what it reaches, and which rules it breaks. */
import { inspect, isDeepStrictEqual } from "node:util";

/** The states that a campaign must reach, besides every action. */
export const STATES = [
  "local call",
  "remote call",
  "call repeated after a fault",
  "call with two releases running",
  "call refused by a full store",
  "update in a full store",
  "task in a full store",
  "fault in a full store",
  "fault while quiesced",
  "time passes while quiesced",
  "snapshot installed",
  "release refused",
  "release refused for its size",
  "release refused for its peak",
  "release refused after a restart",
  "small release in a full store",
  "restart during a tight rollout",
  "rollback",
  "rollout abandoned",
  "migration",
  "migration in a full store",
  "task pending under a release without it",
  "task interrupted",
  "task timed out",
  "task retried",
  "task finished during a shutdown",
  "job cancelled",
  "duplicate refused",
  "open range refused",
  "range with rows",
  "live result changed",
  "feed resumed",
  "feed compacted",
  "key remembered",
  "key expired",
  "secret erased",
  "purge held up by a migration",
  "reserve used up",
  "insert with an update refused",
  "lone timer refused",
  "large update in the reserve",
  "update refused",
  "delete beyond the reserve",
  "timer waits for room",
  "backup restored",
  "full queue drained",
  "dead letter",
  "full webhooks drained",
  "webhook given up",
] as const;

export function show(value: unknown): string {
  const layout = { breakLength: Infinity, compact: true, depth: 5 };
  return inspect(value, { ...layout, maxStringLength: 300 })
    .replaceAll("[Object: null prototype] ", "").replace(/x{20,}/g, "x…");
}

export class Journal {
  readonly counts = new Map<string, number>();
  /** The first violation of each rule. */
  readonly violations = new Map<string, string>();
  readonly #lines: unknown[][] = [];

  get text(): string {
    return this.#lines.map(([text, ...values]) =>
      [text, ...values.map(show)].join(" ")
    ).join("\n");
  }

  note(text: string, ...values: unknown[]): void {
    this.#lines.push([text, ...values]);
  }

  count(name: string): void {
    this.counts.set(name, (this.counts.get(name) ?? 0) + 1);
  }

  reach(state: typeof STATES[number], isReached = true): void {
    if (isReached) this.count(state);
  }

  /** Does not throw, because the library would catch that in a task. */
  check(rule: string, holds: boolean, details?: unknown): void {
    if (holds || this.violations.has(rule)) return;
    const text = typeof details === "string" ? details : show(details);
    this.violations.set(rule, text);
    this.note(`  BROKEN: ${rule}: ${text}`);
  }

  equal(rule: string, actual: unknown, expected: unknown): void {
    this.check(rule, isDeepStrictEqual(actual, expected), { actual, expected });
  }
}
