/**
 * Measures what each group costs three hosts in one process.
 *
 * @module
 */
import { leaderOf } from "./hosts.ts";
import {
  COMMAND,
  type Counter,
  startGroup,
  startHosts,
  timed,
} from "./local_cluster.ts";
import { usedBytes } from "./member_process.ts";
import { type Cell, spread, type Table } from "./stats.ts";
import { sleep } from "../tests/support/waiting.ts";

/** Options of {@linkcode measureGroups}. */
export interface GroupsSetup {
  readonly directory: string;
  /** The numbers of groups, in ascending order. */
  readonly counts: readonly number[];
  readonly quiesces: boolean;
  readonly rounds: number;
  /** The idle hosts are measured for half of this time. */
  readonly seconds: number;
}

const HOSTS = 3;
const QUIESCE_TICKS = 10;
const POLL_MS = 250;

/** Adds groups to the same hosts, and measures them at each of the counts. */
export async function measureGroups(setup: GroupsSetup): Promise<Table> {
  const { counts, directory, quiesces } = setup;
  const hosts = await startHosts(directory, HOSTS);
  const emptyBytes = usedBytes();
  const groups: Counter[][] = [];
  const rows: Cell[][] = [];
  for (const count of counts) {
    const added = Array.from(
      { length: count - groups.length },
      (_, at) =>
        startGroup(hosts, groups.length + at + 1, quiesces ? QUIESCE_TICKS : 0),
    );
    groups.push(...await Promise.all(added));
    const figures = await measureCosts(groups, setup);
    const mib = (usedBytes() - emptyBytes) / HOSTS / 2 ** 20;
    rows.push([count, mib, ...figures]);
  }
  return {
    title: quiesces ? "Quiesced groups" : "Awake groups",
    head: [
      ...["groups", "MiB per host", "idle CPU %", "ms per first write"],
      ...quiesces ? [] : ["ms per later write"],
      ...["failed writes", "elections"],
    ],
    rows,
  };
}

async function measureCosts(
  groups: readonly Counter[][],
  { quiesces, rounds, seconds }: GroupsSetup,
): Promise<Cell[]> {
  const leaders = await Promise.all(groups.map(leaderOf));
  const terms = () => leaders.reduce((sum, it) => sum + it.status().term, 0);
  const rest = async () => {
    do await sleep(POLL_MS); while (
      quiesces && !leaders.every((it) => it.status().quiesced)
    );
  };
  let failed = 0;
  const writeToEach = async () => {
    await rest();
    const { ms } = await timed(() =>
      Promise.all(
        leaders.map((it) => it.propose(COMMAND).catch(() => failed++)),
      )
    );
    return ms / leaders.length;
  };

  await rest();
  const termsBefore = terms();
  const { cpuMs, ms } = await timed(() => sleep(1_000 * seconds / 2));
  const writes: Cell[] = [await writeToEach()];
  // Thousands of groups need too long to quiesce again for further rounds.
  if (!quiesces) {
    const later: number[] = [];
    while (later.length < rounds) later.push(await writeToEach());
    writes.push(spread(later));
  }
  return [100 * cpuMs / ms, ...writes, failed, terms() - termsBefore];
}
