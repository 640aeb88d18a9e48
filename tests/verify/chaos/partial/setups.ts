/**
 * The clusters, and the faults that each of them gets. The three transports get
 * every kind of fault, and the other variants those that they could affect.
 *
 * @module
 */
import type { TransportName } from "../../../support/e2e/examples/kv/cluster.ts";
import type { FaultName } from "./faults.ts";
import type { Extras } from "./member.ts";

export const ROLES = ["leader", "follower"] as const;

export interface Case {
  readonly fault: FaultName;
  /** The role of the faulty member when the fault begins. */
  readonly role: typeof ROLES[number];
}

export interface Setup {
  readonly transport: TransportName;
  /** Default: 3. */
  readonly size?: number;
  readonly security?: "secret" | "tls";
  readonly extras?: Extras;
  /** Number of additional groups. Hosts only balance leaders if they have some. */
  readonly groups?: number;
  readonly cases: readonly Case[];
}

function atLeader(...faults: FaultName[]): Case[] {
  return faults.map((fault) => ({ fault, role: "leader" }));
}

function atBoth(...faults: FaultName[]): Case[] {
  return faults.flatMap((fault) => ROLES.map((role) => ({ fault, role })));
}

const EVERY_KIND = [
  ...atBoth("mtu", "forgotten", "data", "control", "outbound", "inbound"),
  ...atLeader("forgotten-all"),
];
const BASIC = atLeader("mtu", "forgotten-all");

export const SETUPS: Readonly<Record<string, Setup>> = {
  "tcp": {
    transport: "tcp",
    cases: [...EVERY_KIND, ...atBoth("packets-out", "packets-in")],
  },
  "http-tls": { transport: "http", security: "tls", cases: EVERY_KIND },
  "websocket-secret": {
    transport: "websocket",
    security: "secret",
    cases: EVERY_KIND,
  },
  "idle": {
    transport: "tcp",
    extras: { idleMs: 1_000 },
    cases: BASIC,
  },
  "five": { transport: "http", size: 5, cases: BASIC },
  "witness": {
    transport: "tcp",
    extras: { witness: 3 },
    cases: BASIC,
  },
  "balancing": { transport: "tcp", groups: 4, cases: atLeader("mtu") },
};
