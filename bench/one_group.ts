/**
 * Measures the writes of one group whose members share a process.
 *
 * @module
 */
import { leaderOf } from "./hosts.ts";
import { COMMAND, startGroup, startHosts, timed } from "./local_cluster.ts";
import { measureFlush } from "./machine.ts";
import { rate, spread, type Table } from "./stats.ts";

/** Options of {@linkcode measureGroup}. */
export interface GroupSetup {
  readonly directory: string;
  readonly members: number;
  readonly roundTripMs: number;
  readonly rounds: number;
  /** Scales the duration of the warm-up and of each round. */
  readonly seconds: number;
}

const CALLERS = 256;
const FLUSHES = 50;

/** Returns a table with one row, for one caller and for many. */
export async function measureGroup(
  { directory, members, roundTripMs, rounds, seconds }: GroupSetup,
): Promise<Table> {
  const flushMs = await measureFlush(directory, FLUSHES);
  const hosts = await startHosts(directory, members, roundTripMs);
  const leader = await leaderOf(await startGroup(hosts, 1));
  const write = () => leader.propose(COMMAND);
  // The JIT compiler needs a warm-up.
  await rate(write, CALLERS, seconds);
  await rate(write, 1, seconds / 2);
  const latencies: number[] = [];
  const rates: number[] = [];
  const costs: number[] = [];
  for (let round = 0; round < rounds; round++) {
    latencies.push(1_000 / await rate(write, 1, seconds / 4));
    const { cpuMs, ms, result } = await timed(() =>
      rate(write, CALLERS, seconds / 2)
    );
    rates.push(result);
    costs.push(1e6 * cpuMs / ms / result);
  }
  const figures = [latencies, rates, costs].map(spread);
  return {
    title: "Members, network and disk",
    head: [
      ...["members", "round trip ms", "flush ms", "one caller: mean ms"],
      ...[`${CALLERS} callers: per s`, "CPU us"],
    ],
    rows: [[members, roundTripMs, flushMs, ...figures]],
  };
}
