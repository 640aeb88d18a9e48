/**
 * Reads entries from the storage if the core no longer has them in memory.
 *
 * @module
 */
import type { Load } from "../../core/ready.ts";
import type { MemberContext } from "../context/context.ts";

/** Starts to read the entries that the core has requested. */
export function startLoad(context: MemberContext, load: Load): void {
  const { core, engine: { storage }, group, tasks } = context;
  const read = async () => {
    const entries = await storage.read({ group, ...load });
    context.inTurn(() => core.entriesLoaded(load, entries));
  };
  tasks.start(
    read(),
    (error) => context.inTurn(() => loadFailed(context, load, error)),
  );
}

/** A failed read is fatal only if the entries had to be applied. */
function loadFailed(context: MemberContext, load: Load, error: unknown): void {
  const { core } = context;
  if (load.purpose !== "apply") core.loadFailed(load);
  // If a snapshot has replaced the entries, they are no longer needed.
  else if (load.through > core.appliedIndex) context.fail(error);
}
