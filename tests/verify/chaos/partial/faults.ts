/**
 * Lasting faults that leave a part of one member's links working. They affect
 * only packets between members, so clients still reach all of them.
 *
 * @module
 */
import type { KvCluster } from "../../../support/e2e/examples/kv/cluster.ts";
import type { Loss, Network } from "../../../support/e2e/network.ts";

/** The link between the faulty member and one of its peers. */
export interface Link {
  readonly cluster: KvCluster;
  readonly network: Network;
  readonly faulty: number;
  readonly peer: number;
}

export interface PartialFault {
  readonly losses: (link: Link) => Loss[];
  /** Longest outage if the leader is faulty. */
  readonly maxOutageMs: number;
  /**
   * What becomes of the faulty member: it `reconnects` and serves again, it is
   * `isolated`, or it is `stalled` and hears heartbeats without their entries.
   */
  readonly outcome: "reconnects" | "isolated" | "stalled";
  /** True if the links among the other members fail in the same way. */
  readonly isEverywhere?: boolean;
  /** Shortest duration, for a fault that may have its effect late. */
  readonly minMs?: number;
}

/** As behind a VPN. */
const SMALL_MTU = 1_450;

function bothWays(
  { faulty, peer }: Link,
  which: Pick<Loss, "mtu" | "ports">,
): Loss[] {
  return [
    { from: faulty, to: peer, share: 1, ...which },
    { from: peer, to: faulty, share: 1, ...which },
  ];
}

/**
 * Creates a fault that silences established connections and lets new ones pass.
 *
 * @param choose Gets the ports that one end has dialled from. The data connection
 * is first, because under large writes it has sent the most.
 */
function silencing(choose: (ports: number[]) => number[]): PartialFault {
  return {
    maxOutageMs: 3_000,
    outcome: "reconnects",
    losses(link) {
      const { cluster, faulty, network, peer } = link;
      const dialled = (from: number, to: number) =>
        network.connections(from, cluster.address(to))
          .sort((a, b) => b.sentBytes - a.sentBytes)
          .map(({ localPort }) => localPort);
      const ends = [dialled(faulty, peer), dialled(peer, faulty)];
      return bothWays(link, { ports: ends.flatMap(choose) });
    },
  };
}

function isolating(losses: PartialFault["losses"]): PartialFault {
  return { maxOutageMs: 10_000, outcome: "isolated", losses };
}

/** Blocks the old and new connections to the Raft port of `id`. */
function blockPort(link: Link, id: number): Loss[] {
  return bothWays(link, { ports: [link.cluster.port(id, "raft")] });
}

export const FAULTS = {
  "mtu": {
    maxOutageMs: 10_000,
    outcome: "stalled",
    losses: (link) => bothWays(link, { mtu: SMALL_MTU }),
  },
  "forgotten": silencing((ports) => ports),
  // The followers cannot get around this one by electing another leader.
  "forgotten-all": { ...silencing((ports) => ports), isEverywhere: true },
  // While heartbeats pass, this looks like a congested link until it times out.
  "data": { ...silencing((ports) => ports.slice(0, 1)), maxOutageMs: 10_000 },
  // The pings may take 5 s to close this connection, which must do no harm.
  "control": { ...silencing((ports) => ports.slice(1)), minMs: 6_000 },
  // A member sends only over connections that it has dialled, so with these two,
  // messages keep flowing in the other direction.
  "outbound": isolating((link) => blockPort(link, link.peer)),
  "inbound": isolating((link) => blockPort(link, link.faulty)),
  // These two soon stop both directions, because TCP misses its ACKs.
  "packets-out": isolating(({ faulty, peer }) => [
    { from: faulty, to: peer, share: 1 },
  ]),
  "packets-in": isolating(({ faulty, peer }) => [
    { from: peer, to: faulty, share: 1 },
  ]),
} as const satisfies Record<string, PartialFault>;

export type FaultName = keyof typeof FAULTS;
