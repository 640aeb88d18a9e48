/**
 * Checks that a restart does not end a lease grant (H95).
 *
 * @module
 */
import { RawNode, type RawNodeOptions } from "../../../../src/core/raw_node.ts";
import type { Ready } from "../../../../src/core/ready.ts";
import { fail } from "../../../../src/simulator/base/violation.ts";

/** The leases that one member has granted with its current disk. */
export class LeaseGrants {
  #until = -Infinity;

  record({ messages }: Ready, now: number): void {
    for (const message of messages) {
      if (message.type !== "heartbeatResponse") continue;
      this.#until = Math.max(this.#until, now + message.leaseMs);
    }
  }

  /**
   * Asks a copy of the starting member to campaign, because faults rarely cause
   * an election in the short time until the lease expires.
   */
  checkStart(options: RawNodeOptions, now: number): void {
    if (now >= this.#until || options.restored.hardState.term === 0) return;
    const copy = new RawNode({ ...options, random: () => 0 });
    copy.campaign();
    if (copy.role === "follower") return;
    fail(
      "leaseSafety",
      `Member ${copy.id} would campaign after its restart, but has granted a lease for another ${
        this.#until - now
      } ms`,
    );
  }
}
