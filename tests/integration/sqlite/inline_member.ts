/**
 * A database of one member whose machine the test can reach. It starts no
 * threads, so a new copy costs little.
 *
 * @module
 */
import { startMember } from "../../../src/member/mod.ts";
import { createDatabase } from "../../../src/sqlite/database.ts";
import { SqliteMachine } from "../../../src/sqlite/machine.ts";
import { systemClock } from "../../../src/util/clock.ts";
import { inlineWorkers } from "../../support/sqlite_worker.ts";
import { alone } from "./members.ts";

const SETTINGS = { holdMs: 60_000, timeoutMs: 60_000, partBytes: 1 << 19 };

export interface InlineMember extends AsyncDisposable {
  readonly db: ReturnType<typeof createDatabase>;
  readonly directory: string;
  readonly machine: SqliteMachine;
}

export async function openInline(): Promise<InlineMember> {
  const [clock, options] = [systemClock(), alone()];
  const { directory } = options;
  const startWorker = inlineWorkers(clock);
  const machine = new SqliteMachine({ clock, directory, startWorker });
  const group = await startMember({ ...options, clock, machine });
  const db = createDatabase(group, machine, { ...SETTINGS, clock });
  return { db, directory, machine, [Symbol.asyncDispose]: () => db.close() };
}
