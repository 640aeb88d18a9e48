/**
 * What operators do to one tenant. Jobs overlap, are abandoned and are repeated.
 * They expect nothing of the tenant's state: the model in `copies.ts` decides
 * whether what has happened was allowed.
 *
 * @module
 */
import { draftOf, groupOf } from "../../../../../src/catalog/list/entries.ts";
import { isRaftError, RaftError } from "../../../../../src/contracts/errors.ts";
import type { GroupId } from "../../../../../src/core/types.ts";
import type { AnyGroup } from "../../../../../src/host/raft_group.ts";
import type { SimRandom } from "../../../../../src/simulator/base/prng.ts";
import { fail } from "../../../../../src/simulator/base/violation.ts";
import { joinSignals } from "../../../../../src/util/aborts.ts";
import { NUMBER_PREFIX } from "../../../../../src/util/group_selector.ts";
import type { Server } from "../deployment.ts";
import { AimedFaults } from "./aimed_faults.ts";
import { readChunks } from "./chunks.ts";
import { isShop } from "./machines.ts";
import { Movers } from "./movers.ts";
import type { Call, Site, World } from "./site.ts";
import { RESTORE_MS, type Tenant, WAIT } from "./tenant.ts";

/** The backup of a tenant, or that of a cluster which has the tenant. */
export interface Backup {
  readonly name: string;
  readonly chunks: readonly Uint8Array[];
  /** The acknowledged writes that it must contain. */
  readonly keys: Iterable<string>;
  /** True if its state may have the second version of the machine. */
  readonly isUpgraded: boolean;
}

export interface RestorePlan {
  readonly replace: boolean;
  readonly force?: boolean;
  /** How the operator ends the call early, if at all. */
  readonly end?: "abandon" | "cancel" | undefined;
}

/** The reasons for which any restore may be refused. */
const REFUSALS = [
  "groupDeleted",
  "groupExists",
  "keyReused",
  "machineFailed",
  "unknownGroup",
  "unsupportedFormat",
] as const;
const ABANDONED = new RaftError("groupDeleted", "The operator has given up", {
  outcome: "unknown",
});

export class Jobs {
  readonly tenant: Tenant;
  readonly faults: AimedFaults;
  readonly movers: Movers;
  readonly #world: World;
  readonly #name: string;
  readonly #random: SimRandom;
  readonly #permits: (() => void)[] = [];
  #runningCount = 0;
  #isExclusive = false;

  constructor(world: World, tenant: Tenant) {
    this.tenant = tenant;
    this.faults = new AimedFaults(world, tenant);
    this.movers = new Movers(world, this);
    this.#world = world;
    this.#name = tenant.name;
    this.#random = world.deployment.random.fork(`jobs of ${tenant.name}`);
  }

  /** A recovery may lose receipts, so the jobs under way may take effect again. */
  onRecovery(site: Site): void {
    if (this.isBusy) this.#permits.push(site.copies.permit(this.#name));
  }

  #end(): void {
    if (--this.#runningCount > 0) return;
    for (const release of this.#permits.splice(0)) release();
  }

  get isBusy(): boolean {
    return this.#runningCount > 0;
  }

  /** Runs a job beside others. Now and then, it goes to the wrong cluster. */
  async run(job: (site: Site) => Promise<unknown>): Promise<void> {
    if (this.#isExclusive) return;
    this.#runningCount++;
    const isMistaken = this.#world.has("move") && this.#random.chance(0.1);
    await job(
      isMistaken ? this.#random.pick(this.#world.sites) : this.tenant.home,
    );
    this.#end();
  }

  /** Runs a job once all others have ended. */
  async runAlone(job: () => Promise<unknown>): Promise<void> {
    const { deployment } = this.#world;
    while (this.#isExclusive) await deployment.sleep(200);
    this.#isExclusive = true;
    while (this.isBusy) await deployment.sleep(200);
    this.#runningCount++;
    await job();
    this.#end();
    this.#isExclusive = false;
  }

  create(site: Site): Promise<boolean> {
    const options = {
      ...WAIT,
      idempotencyKey: this.#world.newKey("create"),
      ifMissing: this.#random.chance(0.5),
      force: this.#drawForce(site),
    };
    const expected = this.tenant.expect(
      site,
      "Creating",
      "groupExists",
      "groupDeleted",
    );
    const signals = this.#drawSignals();
    return site.pairs.track("create", async () => {
      const result = await site.retry(
        expected,
        (catalog) =>
          catalog.create(this.#name, { ...options, signal: signals() }),
      );
      if (isRaftError(result)) return false;
      await site.attempt(expected, async (catalog) => {
        const member = catalog.get(this.#name);
        if (member) await this.tenant.write(site, member);
      });
      return true;
    });
  }

  /** @param name The tenant's name, or the selector of its unclaimed data. */
  delete(
    site: Site,
    { force = false, name = this.#name } = {},
  ): Promise<boolean> {
    const idempotencyKey = this.#world.newKey("delete");
    const release = site.copies.permit(name);
    const signals = this.#drawSignals();
    const [{ epoch }, doomed] = [site, this.#listGroups(site)];
    return site.pairs.track("delete", async () => {
      const isDeleted = await site.retry(
        this.tenant.expect(site, "Deleting"),
        (catalog, server) => {
          this.faults.called.set(site, server);
          const options = { ...WAIT, force, idempotencyKey, signal: signals() };
          return catalog.delete(name, options);
        },
      );
      await this.#world.deployment.sleep(1);
      release();
      const remains = this.#listGroups(site).some((one) =>
        doomed.includes(one)
      );
      const isOwn = name === this.#name && epoch === site.epoch;
      if (isDeleted === true && remains && isOwn) {
        fail("catalog", `A group of "${name}" has survived a deletion`);
      }
      return isDeleted === true;
    });
  }

  /** Returns `undefined` if the tenant does not exist. */
  async backUp(
    site: Site,
    { group }: { group?: GroupId } = {},
  ): Promise<Backup | undefined> {
    const name = this.#name;
    const expected = this.tenant.expect(site, "Backing up");
    const result = await site.retry(expected, async (catalog, server) => {
      const listed = await catalog.open(group ? "none" : name, WAIT);
      if (group && !site.viewOf(server).unclaimed().has(group)) return;
      // A draft that has never served can be discarded instead.
      if (group && !site.copies.all.has(group) && this.#isTooNew(site)) return;
      const member: AnyGroup | undefined = group
        ? site.viewOf(server).find(group)
        : listed;
      if (group && !member) {
        throw new RaftError("notMember", "It has not started");
      }
      if (member === undefined) return;
      const copy = site.copies.all.get(member.group);
      const before = [...copy?.keys ?? []];
      this.faults.called.set(site, server);
      const { signal } = this.faults;
      const chunks = await readChunks(await member.backup({ ...WAIT, signal }));
      const isUpgraded = member.status().versions?.stored === 2;
      return { name, chunks, isUpgraded, keys: before };
    });
    return isRaftError(result) ? undefined : result;
  }

  /** Returns true if a host with the old release reports that it needs the new one. */
  #isTooNew(site: Site): boolean {
    const failure = `Cannot start group ${JSON.stringify(this.#name)}`;
    return site.servers
      .filter((server) => site.releaseOf(server).version === 1)
      .flatMap((one) => site.cluster.catalogOf(one)?.member.problems() ?? [])
      .some(({ message }) =>
        message.includes(failure) && message.includes("later release")
      );
  }

  /** Returns true if the restore has succeeded. */
  restore(site: Site, backup: Backup, plan: RestorePlan): Promise<boolean> {
    const isNew = !site.cluster.entries.all.has(this.#name);
    const operation = backup.name !== this.#name
      ? "clone"
      : plan.replace && !isNew
      ? "replace"
      : "restore";
    return site.pairs.track(operation, () => this.#restore(site, backup, plan));
  }

  async #restore(
    site: Site,
    backup: Backup,
    { end, force, replace }: RestorePlan,
  ): Promise<boolean> {
    const [name, random, { deployment }] = [
      this.#name,
      this.#random,
      this.#world,
    ];
    const { copies, epoch } = site;
    const needsTimers = isShop(name);
    const options = {
      from: backup.name === name ? undefined : backup.name,
      idempotencyKey: this.#world.newKey("restore"),
      replace,
      force: this.#drawForce(site, force),
      timeoutMs: RESTORE_MS,
      timers: needsTimers ? random.pick(["keep", "drop"] as const) : undefined,
    };
    const leaving = new AbortController();
    const call: Call<AnyGroup> = (catalog, server) => {
      this.faults.called.set(site, server);
      const { release, signal } = joinSignals(
        leaving.signal,
        this.faults.signal,
      );
      const stream = this.stream(backup.chunks, site, server);
      return catalog.create(name, { ...options, backup: stream, signal })
        .finally(release);
    };
    const failed = this.#findFailed(site);
    const promotions = copies.promotions.get(name) ?? 0;
    const isAlone = copies.countPermits(name) === 0;
    const release = copies.permit(name);
    if (end !== undefined) {
      deployment.spawnUser(async () => {
        await this.#world.pause(random, random.pick([100, 500, 3_000]));
        if (end === "abandon") leaving.abort(ABANDONED);
        else await this.#cancel(site);
      });
    }
    const refusals = this.#world.has("fill")
      ? [...REFUSALS, "storeFull" as const]
      : REFUSALS;
    const expected = this.tenant.expect(site, "Restoring", ...refusals);
    // A tenant that had failed before the call is a reason to refuse, not to hang.
    const isExcused = (since: number) =>
      expected.isExcused?.(since) === true &&
      !(failed !== undefined && failed === this.#findFailed(site) && isAlone);
    const hosts = site.cluster.status?.members.map(({ id }) => id);
    const result = await site.retry({ ...expected, isExcused }, call);
    await deployment.sleep(1);
    const isSame = epoch === site.epoch;
    // A class may rise once all hosts allow it, even if one is rolled back later.
    const mayRise = backup.isUpgraded ||
      !isShop(name) && this.#world.has("rollBack");
    const message = isRaftError(result) ? result.message : "";
    // A draft cannot wait for a host that joins the cluster later.
    const outdated = /member (\d+) runs version/.exec(message)?.[1];
    const isNew = outdated && hosts?.includes(Number(outdated)) === false;
    if (!mayRise && !isNew && message.includes("The backup has version")) {
      fail("catalog", `The version of a draft has risen: ${message}`);
    }
    if (isRaftError(result)) {
      // The restore of a failed tenant must not strike once that is repaired.
      const hasStayedFailed = failed !== undefined &&
        failed === this.#findFailed(site);
      const draft = site.cluster.entries.all.get(draftOf(name));
      if (hasStayedFailed && isAlone && draft?.stage === "accepted") {
        fail("catalog", `A restore waits to replace the failed "${name}"`);
      }
      if (result.outcome === "notAppended" || hasStayedFailed) release();
      if (result.code === "groupDeleted") {
        deployment.marks.hit("restoreDeleted");
      }
      return false;
    }
    const isOwn = isAlone && copies.countPermits(name) === 1 &&
      copies.promotions.get(name) === promotions + 1;
    if (isOwn && isSame) {
      copies.all.get(result.group)?.restoredFrom(backup.keys);
    }
    release();
    if (!isSame || !random.chance(0.2)) return true;
    // With the same key, this must discard nothing.
    await this.#world.pause(random, 1_500);
    await site.attempt(expected, call);
    return true;
  }

  /** Cancels whichever restore of the name is under way. */
  async #cancel(site: Site): Promise<void> {
    const group = groupOf(site.cluster.entries.all.get(draftOf(this.#name)));
    if (group === undefined) return;
    const { epoch } = site;
    await site.pairs.track("cancel", async () => {
      const isCanceled = await site.attempt(
        this.tenant.expect(site, "Canceling the restore of"),
        (catalog) => catalog.delete(NUMBER_PREFIX + group, WAIT),
      );
      if (isCanceled !== true || epoch !== site.epoch) return false;
      if (!site.copies.all.has(group)) return true;
      fail("catalog", `Group ${group} has served, although it was canceled`);
    });
  }

  /**
   * Leaves at most one copy, and that one without a fence, as the runbook says. A
   * recovery may have revived a copy, or lost the plan of its move.
   */
  async tidy(): Promise<void> {
    const { sites } = this.#world;
    for (;;) {
      const found = [];
      for (const site of sites) await this.movers.settle(site);
      for (const site of sites) found.push(await this.#look(site));
      const copies = found.filter(({ state }) =>
        state === "serving" || state === "fenced"
      );
      const serving = copies.filter(({ state }) => state === "serving");
      const best = serving.find(({ site }) => site === this.tenant.home) ??
        serving[0] ?? copies[0];
      if (best === undefined) return;
      const { site, state } = best;
      this.tenant.home = site;
      for (const other of copies) {
        if (other !== best) await this.delete(other.site);
      }
      if (state === "serving") return;
      this.#world.deployment.marks.hit("movePlanLost");
      const backup = await this.backUp(site);
      const plan = { force: true, replace: true };
      if (backup && await this.restore(site, backup, plan)) return;
      await this.#world.deployment.sleep(2_000);
    }
  }

  async #look(site: Site) {
    const expected = this.tenant.expect(site, "Opening");
    for (;; await this.#world.deployment.sleep(500)) {
      const state = await site.retry(expected, async (catalog) => {
        const member = await catalog.open(this.#name, WAIT);
        if (site.cluster.entries.all.has(draftOf(this.#name))) {
          return "changing";
        }
        if (member === undefined) return "missing";
        return await member.barrier(WAIT).then(() => "serving", (error) => {
          if (isRaftError(error, "groupMoving")) return "fenced";
          throw error;
        });
      });
      if (state !== "changing") return { site, state };
    }
  }

  /** Returns the tenant's group if a bug has stopped it on every host. */
  #findFailed(site: Site): GroupId | undefined {
    const entry = site.cluster.entries.all.get(this.#name);
    if (
      entry?.stage !== "active" || this.#world.bugs.fixed >= this.tenant.bug
    ) return;
    const hasFailed = site.cluster.survivors.every(({ id, role }) => {
      const server = site.cluster.serverOf(id);
      const member = server && site.cluster.catalogOf(server)?.get(this.#name);
      return role !== "voter" ||
        member?.status().stopped?.code === "machineFailed" ||
        member?.status().leader === null;
    }) &&
      site.servers.some((server) =>
        site.cluster.catalogOf(server)?.get(this.#name)?.status().stopped
          ?.code === "machineFailed"
      );
    return hasFailed && !this.#world.hasFaults ? entry.group : undefined;
  }

  #listGroups({ cluster }: Site): GroupId[] {
    return [this.#name, draftOf(this.#name)]
      .flatMap((name) => groupOf(cluster.entries.all.get(name)) ?? []);
  }

  /** Returns a signal for each attempt of a call. The first may be abandoned. */
  #drawSignals(): () => AbortSignal {
    let isAbandoned = this.#random.chance(0.2);
    return () => {
      if (!isAbandoned) return this.faults.signal;
      isAbandoned = false;
      const leaving = new AbortController();
      const reason = new RaftError(
        "stopped",
        "The operator has pressed Ctrl-C",
      );
      void this.#world.pause(this.#random, 200).then(() =>
        leaving.abort(reason)
      );
      return leaving.signal;
    };
  }

  #drawForce(site: Site, force = this.#random.chance(0.15)): boolean {
    if (force) site.copies.forced.add(this.#name);
    return force;
  }

  async *stream(
    chunks: Backup["chunks"],
    site: Site,
    { process }: Server,
  ): AsyncGenerator<Uint8Array> {
    const faultyChunk = this.#random.pick(chunks);
    for (const chunk of chunks) {
      await process.outside(
        this.#world.pause(this.#random, Math.ceil(300 / chunks.length)),
      );
      yield chunk.slice();
      if (chunk !== faultyChunk) continue;
      this.faults.inject("loading", site);
      // A source that crashes cuts the stream short.
      if (this.faults.draw()) return;
    }
  }
}
