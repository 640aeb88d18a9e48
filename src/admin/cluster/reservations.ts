/**
 * Lets only one rolling restart stop a member at a time.
 *
 * A rollout first reserves its member, and then checks that no other voter is
 * reserved. Of two rollouts, at least one therefore sees the other. The member
 * keeps its reservation in memory, so its restart releases it.
 *
 * @module
 */
import * as z from "zod";
import type { HostView } from "./host_view.ts";
import { type PeerOperation, shareOperation } from "./share_operation.ts";

/** Frees the member if its rollout has died before stopping it. */
export const RESERVATION_MS = 60_000;

/** The reservation of this member, and access to those of all members. */
export interface Reservations {
  /** Returns the ID of the request that has reserved this member, if any. */
  findHolder(): string | null;
  /** Does nothing if another holder has the member. */
  readonly change: PeerOperation<
    { action: "take" | "release"; holder: string },
    null
  >;
}

export function shareReservations(view: HostView): Reservations {
  let last = { holder: "", endsAt: 0 };
  const findHolder = () => performance.now() < last.endsAt ? last.holder : null;
  const change = shareOperation(view, "reserve", {
    input: z.object({
      action: z.enum(["take", "release"]),
      holder: z.string(),
    }),
    output: z.null(),
    changes: true,
    hasState: true,
    run(_, { action, holder }) {
      if ((findHolder() ?? holder) !== holder) return null;
      const endsAt = action === "take" ? performance.now() + RESERVATION_MS : 0;
      last = { holder, endsAt };
      return null;
    },
  });
  return { change, findHolder };
}
