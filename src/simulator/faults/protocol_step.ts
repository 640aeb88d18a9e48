/**
 * The steps that the protocol nemesis and its schedules plan.
 *
 * @module
 */
import type { MemberId } from "../../core/types.ts";
import type { Link } from "../platform/network.ts";

export type ProtocolStep =
  | { readonly type: MemberStep; readonly id: MemberId }
  | { readonly type: "cut" | "heal"; readonly links: readonly Link[] }
  | { readonly type: "figureEight" | "next" };

type MemberStep =
  | "crash"
  | "restart"
  | "isolate"
  | "bounce"
  | "campaign"
  | "read"
  | "change"
  | "join";
