/**
 * Loses a cluster, and recovers it as the runbooks say: from a backup, or by force
 * from one or two survivors, one of whose logs may end early.
 *
 * @module
 */
import {
  CATALOG_GROUP,
  groupOf,
  ISSUED_ABOVE,
} from "../../../../../src/catalog/list/entries.ts";
import { isRaftError } from "../../../../../src/contracts/errors.ts";
import {
  newestConf,
  type Storage,
  type StoredGroup,
} from "../../../../../src/contracts/storage.ts";
import type { GroupId } from "../../../../../src/core/types.ts";
import { forceWithClock } from "../../../../../src/recovery/force/force_from.ts";
import { createGroupWriter } from "../../../../../src/recovery/force/group_writer.ts";
import { planFor } from "../../../../../src/recovery/force/force_plan.ts";
import { isIssued } from "../../../../../src/recovery/groups/group_names.ts";
import type { RecoveryClock } from "../../../../../src/recovery/groups/recovery_clock.ts";
import {
  openSource,
  type Source,
  streamEntries,
} from "../../../../../src/recovery/groups/source.ts";
import {
  recoverOnce,
  withTarget,
} from "../../../../../src/recovery/groups/write_storage.ts";
import { prepareRestore } from "../../../../../src/recovery/restore/restore.ts";
import { ToolError } from "../../../../../src/recovery/tool_error.ts";
import { MachineRunner } from "../../../../../src/rsm/machine_runner.ts";
import { MIN_SKIP } from "../../../../../src/codec/recovery_term.ts";
import type { SimRandom } from "../../../../../src/simulator/base/prng.ts";
import { NUMBER_PREFIX } from "../../../../../src/util/group_selector.ts";
import { present } from "../../../present.ts";
import type { Server } from "../deployment.ts";
import { toStream } from "./chunks.ts";
import type { Cluster } from "./cluster.ts";
import type { Copy } from "./copies.ts";
import type { Jobs } from "./jobs.ts";
import { inspectWrites, newMachine } from "./machines.ts";
import type { Site, World } from "./site.ts";
import { WAIT } from "./tenant.ts";

export interface ClusterBackup {
  readonly chunks: readonly Uint8Array[];
  /** The acknowledged writes that each of its groups must have. */
  readonly keys: ReadonlyMap<GroupId, readonly string[]>;
  readonly copies: ReadonlyMap<GroupId, Copy>;
}

/** The writes that each group of a new cluster must have. */
type Survived = Map<GroupId, readonly string[]>;

export class Recovery {
  /** True while the site has no cluster. */
  isOffline = false;
  readonly #world: World;
  readonly #site: Site;
  readonly #jobs: readonly Jobs[];
  readonly #random: SimRandom;
  /** The groups whose move's fence has survived the latest loss. */
  readonly #fenced = new Set<GroupId>();
  #attempts = 0;

  constructor(world: World, site: Site, jobs: readonly Jobs[]) {
    this.#world = world;
    this.#site = site;
    this.#jobs = jobs;
    this.#random = world.deployment.random.fork(`recovery of ${site.name}`);
  }

  async restore({ chunks, copies, keys }: ClusterBackup): Promise<void> {
    const next = this.#loseCluster(this.#random.pick([1, 3, 3]));
    const firstId = 100 * this.#attempts;
    const members = next.servers.map(({ address }, at) => ({
      id: firstId + at,
      address,
    }));
    const { name: deployment } = next;
    for (const [at, server] of next.servers.entries()) {
      const options = {
        file: "cluster.backup",
        deployment,
        id: firstId + at,
        members,
      };
      const { recovery } = await prepareRestore(
        options,
        () => toStream(chunks),
        // The operator restores the servers one after another, in any order.
        this.#clock(this.#random.between(0, 60_000)),
      );
      await retryTool(
        [server],
        ([storage]) =>
          withTarget(
            present(storage),
            deployment,
            (target) => recoverOnce(target, recovery),
          ),
      );
    }
    await this.#resume(next, new Map(keys), copies);
  }

  /**
   * Returns false if the tool has refused, and the old cluster has restarted. An
   * only host with a truncated log keeps its deployment name, as after `repair`.
   */
  async force({ isTruncated }: { isTruncated: boolean }): Promise<boolean> {
    const [site, random] = [this.#site, this.#random];
    const running = site.servers;
    const survivors = random.shuffle(running).slice(0, random.pick([1, 1, 2]));
    const deployment = site.cluster.deploymentName;
    const isRepair = isTruncated && running.length === 1;
    const next = this.#loseCluster(1, isRepair ? deployment : undefined);
    const target = present(next.servers[0]);
    const cuts = new Map<GroupId, number>();
    const isCut = (group: GroupId) =>
      isTruncated &&
      (group === CATALOG_GROUP || isIssued(group) && random.chance(0.1));
    const plan = {
      deployment: next.name,
      id: 100 * this.#attempts,
      address: target.address,
    };
    const survived: Survived = new Map();
    try {
      await retryTool([target, ...survivors], async ([storage, ...disks]) => {
        const sources = [];
        for (const [at, disk] of disks.entries()) {
          const source = await openSource(
            { deployment, storage: disk },
            `survivor ${at}`,
          );
          const groups = source.opened.groups.map((stored) => {
            const { group } = stored;
            if (!cuts.has(group)) {
              cuts.set(group, isCut(group) ? random.pick([1, 3, 8, 20]) : 0);
            }
            return truncate(stored, present(cuts.get(group)));
          });
          sources.push({ ...source, opened: { ...source.opened, groups } });
        }
        for (const source of sources) {
          await this.#readSurvived(source, survived);
        }
        const to = { storage: present(storage), name: next.deploymentName };
        await forceFrom(sources, to, plan, this.#clock());
      });
    } catch (error) {
      if (!(error instanceof ToolError)) throw error;
      this.isOffline = false;
      for (const server of running) {
        server.isRetired = false;
        server.start();
      }
      return false;
    }
    await this.#resume(next, survived, site.copies.all);
    return true;
  }

  /** Recoveries of a cluster are an hour apart, which the run does not wait for. */
  #clock(delayMs = 0): RecoveryClock {
    const { now } = this.#world.deployment.time;
    return (write) => write(now + 3_600_000 * this.#attempts + delayMs);
  }

  #loseCluster(size: number, deploymentName?: string): Cluster {
    const site = this.#site;
    this.isOffline = true;
    this.#fenced.clear();
    retire(site.servers);
    const name = `${site.name}-${++this.#attempts}`;
    const firstId = 100 * this.#attempts;
    const next = site.newCluster({ name, deploymentName, size, firstId });
    retire(next.servers);
    return next;
  }

  /** Replays each group of a survivor, to find the acknowledged writes on its disk. */
  async #readSurvived(
    { opened, storage }: Source,
    survived: Survived,
  ): Promise<void> {
    for (const stored of opened.groups) {
      const { group, id, lastIndex } = stored;
      const copy = this.#site.copies.all.get(group);
      const isWitness = newestConf(stored).conf.witnesses.includes(id);
      if (copy === undefined || lastIndex === 0 || isWitness) continue;
      const { process } = present(this.#site.cluster.servers[0]);
      const machine = newMachine(
        copy.name,
        { version: 2, fixed: Infinity },
        process,
      );
      const runner = new MachineRunner(machine);
      await runner.open();
      const snapshot = await storage.snapshotReader(group);
      const wasWitness = snapshot?.bytes === 0;
      if (snapshot && !wasWitness) {
        await runner.restore(snapshot.meta, snapshot.chunks());
      }
      snapshot?.release?.();
      if (wasWitness) continue;
      const from = runner.appliedIndex + 1;
      for await (const entry of streamEntries(storage, stored, { from })) {
        await runner.apply([entry]);
      }
      const writes = inspectWrites(copy.name, machine);
      const found = [...copy.keys].filter((key) => writes?.has(key));
      // The new group gets the longest log, which then has the fence too.
      if (runner.fence === "move" && copy.hasEnded) this.#fenced.add(group);
      survived.set(group, [...survived.get(group) ?? [], ...found]);
    }
  }

  async #resume(
    next: Cluster,
    survived: Survived,
    copies: ReadonlyMap<GroupId, Copy>,
  ): Promise<void> {
    const [site, random, world] = [this.#site, this.#random, this.#world];
    // An operator may have added a server since the loss.
    retire(site.servers);
    site.cluster.isLost = true;
    site.lost.push(site.cluster);
    site.cluster = next;
    site.copies.recover(survived, copies);
    for (const group of this.#fenced) {
      present(site.copies.all.get(group)).hasEnded = true;
    }
    for (const jobs of this.#jobs) jobs.onRecovery(site);
    site.missing = new Set(world.tenants.keys());
    site.onChange();
    this.isOffline = false;
    for (const server of next.servers) {
      server.isRetired = false;
      server.start();
    }
    for (let count = random.between(1, 4); count > 0; count--) {
      await world.pause(random, random.pick([300, 2_000]));
      for (const server of next.servers) {
        if (random.chance(0.7)) server.restart();
      }
    }
  }

  /** Deals with the groups that have no data, and with the data that has no name. */
  async followRunbook(): Promise<void> {
    const [site, random, world] = [this.#site, this.#random, this.#world];
    const { cluster } = site;
    const what = { what: "Listing the groups" };
    await site.retry(what, (catalog) => catalog.open("none", WAIT));
    if (cluster.isLost) return;
    await world.deployment.sleep(1);
    // The cluster shows its list only once a host has reported that it is ready.
    while (cluster.entries.revision === 0) {
      await world.deployment.sleep(100);
      if (cluster.isLost) return;
    }
    const { all, revision } = cluster.entries;
    const lost = [...all.values()].filter((entry) => {
      const group = groupOf(entry) ?? Infinity;
      const isOld = revision - (group - ISSUED_ABOVE) >= MIN_SKIP;
      return isOld && !cluster.initialGroups.includes(group);
    }).map(({ name }) => name);
    site.missing = new Set(lost);
    await world.pause(random, 8_000);
    for (const name of lost) {
      const jobs = this.#jobs.find(({ tenant }) => tenant.name === name);
      await jobs?.movers.settle(site, { waits: false });
      const release = site.copies.permit(name);
      const options = {
        ...WAIT,
        force: true,
        idempotencyKey: world.newKey("force"),
      };
      await site.retry({ what: `Deleting "${name}"` }, async (catalog) => {
        if (!cluster.isLost) await catalog.delete(name, options);
      });
      if (cluster.isLost) return;
      await world.deployment.sleep(1);
      release();
      site.missing.delete(name);
    }
    for (const { group, owner } of cluster.entries.unclaimed()) {
      world.deployment.marks.hit("catalogUnclaimed");
      const jobs = this.#jobs.find(({ tenant }) => tenant.name === owner);
      const backup = random.chance(0.7) && await jobs?.backUp(site, { group });
      if (jobs && backup) {
        await jobs.runAlone(() =>
          jobs.restore(site, backup, {
            replace: site.cluster.entries.all.has(owner),
          })
        );
      }
      const name = NUMBER_PREFIX + group;
      site.copies.permit(name);
      await site.retry(
        { what: `Deleting "${name}"` },
        (catalog) => catalog.delete(name, WAIT),
      );
    }
  }
}

function retire(servers: readonly Server[]): void {
  for (const server of servers) {
    server.isRetired = true;
    server.crash();
  }
}

/** Runs a tool on the disks of stopped servers. A read may fail at random. */
async function retryTool(
  servers: readonly Server[],
  tool: (disks: Storage[]) => Promise<unknown>,
): Promise<void> {
  for (;;) {
    try {
      return void await tool(servers.map((server) => server.openDisk()));
    } catch (error) {
      if (!isRaftError(error, "storageFailed")) throw error;
    } finally {
      for (const { disk } of servers) disk.crash();
    }
  }
}

/** The public function takes the other survivors only as paths, and no old name. */
async function forceFrom(
  [first, ...others]: readonly Source[],
  { name, storage }: { name: string; storage: Storage },
  plan: { deployment: string; id: number; address: string },
  clock: RecoveryClock,
): Promise<void> {
  const { opened, owner, storage: old } = present(first);
  if (others.length === 0 && name === plan.deployment) {
    const from = {
      ...owner,
      storage: { ...old, open: () => Promise.resolve(opened) },
    };
    return void await forceWithClock({ ...plan, from, storage }, clock);
  }
  await withTarget(storage, name, async (target) => {
    const planned = await planFor(present(first), others, plan);
    const writeGroups = createGroupWriter(
      [present(first), ...others],
      planned,
      undefined,
      clock,
    );
    await recoverOnce(target, { source: "survivors", writeGroups });
  });
}

/**
 * Returns a group as `repair` leaves it if one of its last entries is damaged: the
 * log ends before that entry, and the member may no longer vote.
 */
function truncate(stored: StoredGroup, count: number): StoredGroup {
  const { hardState, id, snapshot, termRuns } = stored;
  const lastIndex = Math.max(snapshot.index, 1, stored.lastIndex - count);
  if (lastIndex >= stored.lastIndex) return stored;
  const { conf, index } = newestConf(stored);
  const storageIds = [...conf.storageIds.filter((one) => one.id !== id), {
    id,
    storageId: "repaired",
  }];
  return {
    ...stored,
    lastIndex,
    termRuns: termRuns.filter(({ firstIndex }) => firstIndex <= lastIndex),
    hardState: { ...hardState, commit: Math.min(hardState.commit, lastIndex) },
    conf: {
      index: Math.max(index, lastIndex + 1),
      conf: { ...conf, storageIds },
    },
  };
}
