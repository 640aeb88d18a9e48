/**
 * Creates the commands that revoke expired leases.
 *
 * @module
 */
import { resultSizeBound } from "./conditions.ts";
import type { Content } from "./content.ts";
import type { Lease } from "./leases.ts";
import { KV_LIMITS, type KvCommand, type KvRevoke } from "./types.ts";

/**
 * Batches the revocations, because a log entry costs far more than revoking a
 * small lease.
 */
export function expiryCommands(
  expired: readonly Lease[],
  content: Content,
): KvCommand[] {
  const batches: KvRevoke[][] = [];
  let batch: KvRevoke[] = [];
  let bytes = Infinity;
  for (const { id, renewals } of expired) {
    const command = { type: "revoke", lease: id, renewals } as const;
    const own = resultSizeBound(command, content);
    bytes += own;
    // A batch skips the commands whose results do not fit.
    if (
      bytes > KV_LIMITS.maxBatchResultBytes ||
      batch.length === KV_LIMITS.maxBatchCount
    ) {
      batches.push(batch = []);
      bytes = own;
    }
    batch.push(command);
  }
  return batches.flatMap<KvCommand>((commands) =>
    commands.length === 1 ? commands : { type: "batch", commands }
  );
}
