/**
 * Kills one leader after another while a member does some work.
 *
 * @module
 */
import type { SqliteProcessCluster } from "../../support/e2e/sqlite/cluster.ts";
import { IDS } from "../../support/e2e/sqlite/cluster.ts";
import { present } from "../../support/present.ts";
import { sleep } from "../../support/waiting.ts";

const MAX_PAUSE_MS = 2_000;

/**
 * Kills the leader with SIGKILL and restarts it, until `work` settles. Returns
 * the number of kills. The member `spared` hands the leadership over instead.
 */
export async function killLeadersDuring<More>(
  cluster: SqliteProcessCluster<More>,
  spared: number,
  work: Promise<unknown>,
  onKill: () => void = () => {},
): Promise<number> {
  const successor = cluster.member(present(IDS.find((id) => id !== spared)));
  let isWorking = true;
  let count = 0;
  const ended = Promise.allSettled([work]).then(() => isWorking = false);
  const findLeader = async () => (await successor.status()).leader ?? false;
  for (;;) {
    await Promise.race([ended, sleep(MAX_PAUSE_MS * Math.random())]);
    if (!isWorking) break;
    const leader = await cluster.until("find a leader", findLeader);
    if (leader === spared) {
      // A transfer can lose to an election. The next round then tries again.
      await Promise.allSettled([successor.lead()]);
      continue;
    }
    await cluster.kill([leader]);
    count++;
    onKill();
    await cluster.start([leader]);
  }
  await work;
  return count;
}
