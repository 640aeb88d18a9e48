/**
 * The operators of one site. Each has a loop of its own, so that any operation can
 * meet any other.
 *
 * @module
 */
import { backUpGroups } from "../../../../../src/admin/backups/back_up_groups.ts";
import { readBackup } from "../../../../../src/codec/backup_set.ts";
import { isRaftError } from "../../../../../src/contracts/errors.ts";
import type { SimRandom } from "../../../../../src/simulator/base/prng.ts";
import { readChunks, toStream } from "./chunks.ts";
import { Churn } from "./churn.ts";
import { ClusterLost } from "./cluster.ts";
import type { Backup, Jobs } from "./jobs.ts";
import {
  BUG_PREFIX,
  isShop,
  type KvGroup,
  type Release,
  type Shop,
} from "./machines.ts";
import type { Operation } from "./operations.ts";
import { type ClusterBackup, Recovery } from "./recovery.ts";
import type { Site, World } from "./site.ts";
import { type Tenant, WAIT } from "./tenant.ts";
import type { Server } from "../deployment.ts";

const RECOVERIES = ["restoreCluster", "force", "truncate"] as const;
const MAX_RECOVERIES = 3;
const BLOB_BYTES = 20_000;

export class Operators {
  churn: Churn;
  readonly #world: World;
  readonly #site: Site;
  readonly #jobs: readonly Jobs[];
  readonly #backups: Backup[];
  readonly #random: SimRandom;
  readonly #recovery: Recovery;
  readonly #clusterBackups: ClusterBackup[] = [];
  /** Multiplies the pauses. One site is busier, so that more operations meet. */
  readonly #slowness: number;
  readonly #hasChurn: boolean;
  #isChangingHosts = false;

  /** @param backups The tenants' backups, which both sites share. */
  constructor(
    world: World,
    site: Site,
    jobs: readonly Jobs[],
    backups: Backup[],
  ) {
    this.#world = world;
    this.#site = site;
    this.#jobs = jobs;
    this.#backups = backups;
    this.#random = world.deployment.random.fork(`operators of ${site.name}`);
    this.#recovery = new Recovery(world, site, jobs);
    this.#slowness = site === world.sites[0] ? 1 : 4;
    this.#hasChurn = this.#slowness === 1 && this.#random.chance(0.25);
    this.churn = new Churn(world, site.cluster);
  }

  start(): void {
    const { options } = this.#world.deployment;
    this.#startChurn();
    this.#repeat(
      ["changeHosts"],
      Math.max(options.protocol.gapMs, 5_000),
      () => this.#changeHosts(),
    );
    this.#repeat(
      ["backUpCluster", "restoreCluster"],
      12_000,
      () => this.#backUp(),
    );
    this.#repeat(["rollOut", "rollBack"], 6_000, () => this.#rollOut());
    this.#repeat(["fill"], 6_000, () => this.#fill());
    for (let count = 0; count < 2; count++) {
      this.#repeat(
        RECOVERIES,
        40_000,
        () => this.#recover(),
      );
      this.#repeat(["fail"], 20_000, () => this.#fail());
    }
    this.#repeat(["backUpCluster"], 12_000, () => this.#backUp());
    // A log that ends just before the plan of a move leaves a fence without a plan.
    this.#site.onFence = () => {
      const { deployment } = this.#world;
      if (deployment.isCalm || !this.#random.chance(0.1)) return;
      deployment.spawnUser(() => this.#recover(["truncate"]).catch(ignoreLoss));
    };
    // A log that ends just before an arrival leaves its group unclaimed.
    this.#site.onArrival = async () => {
      const { deployment } = this.#world;
      const isDrawn = this.#world.has("truncate") && this.#random.chance(0.5);
      if (deployment.isCalm || !isDrawn) return false;
      await this.#world.pause(this.#random, 1_000);
      deployment.spawnUser(() => this.#recover(["truncate"]).catch(ignoreLoss));
      return true;
    };
  }

  #repeat(
    operations: readonly Operation[],
    meanMs: number,
    work: () => Promise<unknown>,
  ): void {
    const world = this.#world;
    if (!operations.some((one) => world.has(one))) return;
    const random = this.#random.fork(`${operations}`);
    world.deployment.spawnUser(async () => {
      while (await this.#wait(random.below(2 * meanMs * this.#slowness))) {
        await work().catch(ignoreLoss);
      }
    });
  }

  /** Sleeps, but returns false as soon as the faults have ended. */
  async #wait(ms: number): Promise<boolean> {
    const { deployment } = this.#world;
    for (let left = ms; left > 0 && !deployment.isCalm; left -= 1_000) {
      await deployment.sleep(Math.min(left, 1_000));
    }
    return !deployment.isCalm;
  }

  #startChurn(): void {
    const { deployment } = this.#world;
    const churn = this.churn = new Churn(this.#world, this.#site.cluster);
    for (let count = this.#hasChurn ? 3 : 0; count > 0; count--) {
      deployment.spawnUser(() => churn.runClient(this.#random.fork("churn")));
    }
  }

  /** Only one operator at a time changes the hosts. */
  async #changeHosts(
    change = () => this.#site.cluster.changeHosts(),
  ): Promise<void> {
    while (this.#isChangingHosts) await this.#world.deployment.sleep(500);
    this.#isChangingHosts = true;
    await this.#site.pairs.track("changeHosts", change)
      .finally(() => this.#isChangingHosts = false);
  }

  async #backUp(): Promise<void> {
    const site = this.#site;
    const { time } = this.#world.deployment;
    const expected = { what: "A backup of the cluster" };
    await site.pairs.track(
      "backUpCluster",
      async () =>
        !isRaftError(
          await site.attempt(expected, async (catalog, server) => {
            await catalog.open("none", WAIT);
            const copies = site.copies.all;
            const before = new Map(
              [...copies].map(([group, { keys }]) => [group, [...keys]]),
            );
            const view = site.viewOf(server);
            const backup = await backUpGroups(view, WAIT, {
              mayOmit: true,
              now: () => time.now,
            });
            const chunks = await readChunks(backup);
            const { groups } = await readBackup(
              toStream(chunks),
              async (reader) => {
                for await (const _ of reader.chunks());
              },
            );
            const keys = new Map(
              groups.map(({ group }) => [group, before.get(group) ?? []]),
            );
            this.#clusterBackups.push({ chunks, copies, keys });
            for (const [group, own] of keys) {
              const copy = copies.get(group);
              if (copy && copy.listedAs === copy.name) {
                const isUpgraded =
                  view.find(group)?.status().versions?.stored !== 1;
                this.#backups.push({
                  name: copy.name,
                  chunks,
                  isUpgraded,
                  keys: own,
                });
              }
            }
          }),
        ),
    );
  }

  async #recover(ways: readonly Operation[] = RECOVERIES): Promise<void> {
    const [site, random, recovery] = [this.#site, this.#random, this.#recovery];
    const kinds = ways.filter((kind) => this.#world.has(kind))
      .filter((kind) =>
        kind !== "restoreCluster" || this.#clusterBackups.length > 0
      );
    const isPossible = kinds.length > 0 && site.epoch < MAX_RECOVERIES;
    if (!isPossible || recovery.isOffline) return;
    const kind = random.pick(kinds);
    await site.pairs.track(kind, async () => {
      if (kind === "restoreCluster") {
        await recovery.restore(random.pick(this.#clusterBackups));
      } else if (!await recovery.force({ isTruncated: kind === "truncate" })) {
        return false;
      }
      const { cluster } = site;
      this.#startChurn();
      const growCount = cluster.servers.length === 1
        ? random.pick([0, 2, 2])
        : 0;
      this.#world.deployment.spawnUser(async () => {
        for (let count = growCount; count > 0 && !cluster.isLost; count--) {
          await this.#changeHosts(async () => {
            if (cluster.isLost) return false;
            await cluster.grow();
            return true;
          }).catch(ignoreLoss);
        }
      });
      await recovery.followRunbook();
      return true;
    });
  }

  /** Upgrades some hosts, and then all or none. */
  async #rollOut(): Promise<void> {
    const [site, random, world] = [this.#site, this.#random, this.#world];
    if (site.version === 2 && !world.has("rollBack")) return;
    const isRolledBack = world.has("rollBack") && random.chance(0.6);
    await site.pairs.track("rollOut", async () => {
      const isNew = site.version === 1;
      for (const server of random.shuffle(site.servers).slice(1)) {
        if (site.version === 2) break;
        await this.#deploy(server, 2);
        await this.#wait(random.pick([1_000, 15_000, 25_000]));
      }
      if (!isRolledBack) await this.deployAll(2);
      else {
        await site.pairs.track("rollBack", async () => {
          await this.deployAll(1);
          await this.#wait(random.below(8_000));
          return true;
        });
      }
      return isNew;
    });
    // A tenant whose version has risen is down until the release is back.
    const isNeeded = [...site.copies.all.values()].some((one) =>
      one.isUpgraded
    );
    if (isNeeded || world.deployment.isCalm) await this.deployAll(2);
  }

  /** Restarts the hosts that run another version, or that miss a fix. */
  async deployAll(version?: Release["version"]): Promise<void> {
    const site = this.#site;
    if (version !== undefined) {
      site.version = version;
      site.versions.clear();
    }
    for (const server of site.servers) {
      const release = site.releaseOf(server);
      const isCurrent = release.fixed === this.#world.bugs.fixed &&
        release.version === (site.versions.get(server) ?? site.version);
      if (!isCurrent) await this.#deploy(server);
    }
  }

  async #deploy(server: Server, version?: Release["version"]): Promise<void> {
    const { deployment } = this.#world;
    // A version may have risen since the last check, while it was still allowed to.
    this.#site.checkVersions();
    if (version !== undefined) this.#site.versions.set(server, version);
    if (!server.isUp) return;
    if (this.#random.chance(0.5)) {
      await server.call(10_000, () => server.stopHost());
    }
    server.crash();
    server.start();
    await deployment.sleep(1_000);
  }

  /** Sends a command that stops a tenant's members, and deploys the fix later. */
  async #fail(): Promise<void> {
    const [site, { bugs }] = [this.#site, this.#world];
    const tenants = this.#tenants.filter(({ name }) => !isShop(name));
    if (tenants.length === 0) return;
    const tenant = this.#random.pick(tenants);
    const bug = tenant.bug = ++bugs.triggered;
    const put = {
      type: "put",
      key: BUG_PREFIX + bug,
      value: new Uint8Array(),
    } as const;
    await site.pairs.track("fail", async () => {
      const stops = site.failureCount;
      await site.attempt(
        tenant.expect(site, "Breaking"),
        async (catalog) =>
          await (catalog.get(tenant.name) as KvGroup)?.propose(put, WAIT),
      );
      await this.#wait(3_000);
      this.#restoreInVain(tenant);
      await this.#wait(this.#random.pick([0, 12_000, 32_000]));
      bugs.fixed = Math.max(bugs.fixed, bug);
      await this.#world.deployFix();
      return site.failureCount > stops;
    });
  }

  /** An operator's first idea for a failed tenant is often its last backup. */
  #restoreInVain(tenant: Tenant): void {
    const jobs = this.#jobs.find((one) => one.tenant === tenant);
    const backup = this.#backups.findLast(({ name }) => name === tenant.name);
    const isTried = this.#world.has("replace") && this.#random.chance(0.7);
    if (!jobs || !backup || !isTried) return;
    const plan = { replace: true, end: "abandon" } as const;
    this.#world.deployment.spawnUser(() =>
      jobs.run((site) => jobs.restore(site, backup, plan))
    );
  }

  /** Lets one tenant use up a quota, and then its reserve. */
  async #fill(): Promise<void> {
    const [site, random] = [this.#site, this.#random];
    const shops = this.#tenants.filter(({ name }) => isShop(name));
    if (shops.length === 0) return;
    const tenant = random.pick(shops);
    const use = (work: (shop: Shop) => Promise<unknown>) =>
      site.attempt(tenant.expect(site, "Filling"), async (catalog) => {
        const shop = catalog.get(tenant.name) as Shop | undefined;
        if (shop) await work(shop);
      });
    const fill = (bytes: number) =>
      use(async ({ commands }) => {
        const count = random.pick([10, 30, 30]);
        for (let key = 1; key <= count; key++) {
          await commands.store({ key, bytes }, WAIT);
        }
      });
    await site.pairs.track("fill", async () => {
      const result = await fill(BLOB_BYTES);
      if (random.chance(0.3)) await fill(2 * BLOB_BYTES);
      await this.#wait(random.pick([5_000, 20_000]));
      await use(({ commands }) => commands.clear(undefined, WAIT));
      return isRaftError(result, "storeFull");
    });
  }

  get #tenants() {
    return this.#jobs.map(({ tenant }) => tenant).filter(({ home, name }) =>
      home === this.#site &&
      home.cluster.entries.all.get(name)?.stage === "active"
    );
  }
}

function ignoreLoss(error: unknown): void {
  if (!(error instanceof ClusterLost)) throw error;
}
