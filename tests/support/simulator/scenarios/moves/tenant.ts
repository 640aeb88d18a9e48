/**
 * A tenant's application and clients, and the checks of what they observe.
 *
 * @module
 */
import type { StartedGroup } from "../../../../../src/catalog/types.ts";
import { isRaftError } from "../../../../../src/contracts/errors.ts";
import type { AnyGroup } from "../../../../../src/host/raft_group.ts";
import type { KvMachine } from "../../../../../src/machines/kv/machine.ts";
import type { SimRandom } from "../../../../../src/simulator/base/prng.ts";
import { fail } from "../../../../../src/simulator/base/violation.ts";
import type { Server } from "../deployment.ts";
import { CALL_MS } from "./cluster.ts";
import {
  inspectWrites,
  isShop,
  type KvGroup,
  readWrites,
  type Shop,
} from "./machines.ts";
import type { Expectation, Site, World } from "./site.ts";
import { Streams } from "./streams.ts";

export const WAIT = { timeoutMs: CALL_MS };
export const RESTORE_MS = 25_000;
const THINK_MS = 1_500;
/** Tasks are due at multiples of this time, like jobs on a calendar. */
const CALENDAR_MS = 5_000;
/** A tenant below this size has far fewer idempotency keys than it may have. */
const SMALL_BYTES = 7_000;

/** The order that each key of a task belongs to, and the reverse. */
export type Charges = Map<string, string>;

export class Tenant {
  readonly name: string;
  readonly streams: Streams;
  /** The site that the operators use. */
  home: Site;
  /** The latest bug that was sent to this tenant. */
  bug = 0;
  readonly #world: World;
  readonly #random: SimRandom;
  readonly #charges: Charges;
  /** When each site last had a reason not to serve this tenant. */
  readonly #unwellAt = new Map<Site, number>();

  constructor(world: World, name: string, home: Site, charges: Charges) {
    this.name = name;
    this.home = home;
    this.#world = world;
    this.#charges = charges;
    this.#random = world.deployment.random.fork(name);
    this.streams = new Streams(world, name);
  }

  /** Notes whether the tenant has failed, has no data, or is newer than a host. */
  check(): void {
    for (const site of this.#world.sites) {
      const releases = site.servers.map((server) => site.releaseOf(server));
      const copies = [...site.copies.all.values()]
        .filter(({ name }) => name === this.name);
      const isUnwell = site.missing.has(this.name) ||
        releases.some(({ fixed }) => fixed < this.bug) ||
        releases.some(({ version }) => version === 1) &&
          copies.some(({ isUpgraded }) => isUpgraded);
      if (isUnwell) this.#unwellAt.set(site, this.#world.deployment.time.now);
    }
  }

  expect(
    site: Site,
    verb: string,
    ...final: NonNullable<Expectation["final"]>
  ): Expectation {
    const isExcused = (since: number) => {
      this.check();
      return (this.#unwellAt.get(site) ?? -Infinity) >= since - CALL_MS;
    };
    final = [...final, "groupMoved", "groupMoving"];
    return { what: `${verb} "${this.name}"`, final, isExcused };
  }

  onStart(
    site: Site,
    server: Server,
    { machine, member }: StartedGroup<AnyGroup, KvMachine>,
  ): void {
    const writes = inspectWrites(this.name, machine);
    if (writes) site.copies.all.get(member.group)?.checkStale(writes);
    if (!isShop(this.name)) return;
    const shop = member as Shop;
    if (this.#world.has("readLocally")) {
      this.streams.readLocally(site, server, shop);
    }
    shop.work({
      charge: (order, { key }) => {
        this.#world.deployment.spawn(() =>
          site.pairs.track("runTask", () => this.#charge(key, order)).then()
        );
      },
    }).catch(requireRaftError);
  }

  /** The provider drops a charge whose key it knows. */
  async #charge(key: string, order: string): Promise<boolean> {
    for (const [one, other] of [[key, order], [order, key]] as const) {
      const known = this.#charges.get(one) ?? other;
      if (known !== other) {
        fail(
          "exactlyOnce",
          `Tasks and their keys do not match: ${one} belongs to both ${known} and ${other}`,
        );
      }
      this.#charges.set(one, other);
    }
    await this.#world.pause(this.#random, 2_000);
    return true;
  }

  /** Uses any copy in either site. Retries each write until one acknowledges it. */
  async runClient(): Promise<void> {
    const [world, random] = [this.#world, this.#random];
    const kinds = [
      "write",
      "write",
      "write",
      "stale",
      "linearizable",
      "other",
    ] as const;
    let retried: string | undefined;
    while (!world.deployment.isCalm) {
      await world.pause(random, THINK_MS);
      const site = random.chance(0.7) ? this.home : random.pick(world.sites);
      const kind = random.pick(kinds);
      await site.attempt(this.expect(site, "A call of"), async (catalog) => {
        const member = random.chance(0.2)
          ? await catalog.open(this.name, WAIT)
          : catalog.get(this.name);
        if (member === undefined) return;
        if (kind === "other") return await this.#useFeatures(site, member);
        if (kind !== "write") return await this.read(site, member, kind);
        const isRetry = retried !== undefined;
        const key = retried ?? world.newKey(this.name);
        const isRetryable = !isShop(this.name) || world.has("useKey");
        if (isRetryable) retried = key;
        await this.write(site, member, { key, isRetry });
        // A client may also miss the acknowledgment.
        if (random.chance(0.7)) retried = undefined;
      });
    }
  }

  async #useFeatures(site: Site, member: AnyGroup): Promise<void> {
    if (!isShop(this.name)) return;
    const shop = member as Shop;
    if (this.#world.has("runTask")) await this.schedule(shop, this.nextInstant);
    if (!this.#world.has("useKey")) return;
    const options = { ...WAIT, idempotencyKey: this.#world.newKey(this.name) };
    await this.#useKey(
      site,
      shop,
      () => shop.commands.remove(0, options),
      "storeFull",
    );
  }

  /** A small tenant can always use a key, and can always delete. */
  async #useKey(
    site: Site,
    shop: Shop,
    call: () => Promise<unknown>,
    forbidden?: "storeFull",
  ): Promise<void> {
    await site.pairs.track("useKey", () => call().then(() => true)).catch(
      (error) => {
        const isRefused = isRaftError(error) &&
          ["tooManyKeys", forbidden].includes(error.code);
        const bytes = shop.status().stateBytes ?? Infinity;
        if (!isRefused || bytes > SMALL_BYTES) throw error;
        fail(
          "progress",
          `"${this.name}" has only ${bytes} bytes, but was refused: ${error.message}`,
        );
      },
    );
  }

  get nextInstant(): number {
    const { now } = this.#world.deployment.time;
    return (Math.ceil(now / CALENDAR_MS) + 1) * CALENDAR_MS;
  }

  /** A retry would schedule a second task for the order, so there is none. */
  async schedule(shop: Shop, at: number): Promise<void> {
    const order = this.#world.newKey("order");
    await shop.commands.schedule({ at, order }, WAIT);
  }

  /** Returns the key of the write. */
  async write(
    site: Site,
    member: AnyGroup,
    { key = this.#world.newKey(this.name), isRetry = false } = {},
  ): Promise<string> {
    const { counts } = this.#world;
    const copy = site.copies.all.get(member.group);
    const hasEnded = copy?.hasEnded;
    counts.unknown++;
    const revision = await this.#send(site, member, key);
    counts.unknown--;
    counts.ok++;
    if (revision === "full" || copy === undefined) return key;
    copy.acknowledge(key);
    // A retry may get the result of an earlier attempt.
    if (isRetry) return key;
    if (hasEnded) {
      fail(
        "catalog",
        `${copy.label} accepts writes after its move, deletion or replacement`,
      );
    }
    if (revision) site.copies.issue(copy, revision);
    // A catalog cannot know how far the recoveries of another cluster have skipped.
    const isOrdered = this.#world.sites.every((one) =>
      one === site || one.epoch === 0
    );
    if (revision && isOrdered && !isShop(this.name)) {
      copy.addToken({ revision, term: member.status().term });
    }
    return key;
  }

  /** Returns the revision or the `ctx.id` of the write, if it knows one. */
  async #send(site: Site, member: AnyGroup, key: string) {
    if (!isShop(this.name)) {
      const put = { type: "put", key, value: new Uint8Array() } as const;
      try {
        const { result } = await (member as KvGroup).session(key)
          .propose(put, { ...WAIT, sequence: 1 });
        if (result.type === "put") return result.revision;
        fail("catalog", `A put has resolved with "${result.type}"`);
      } catch (error) {
        if (!isRaftError(error, "storeFull")) throw error;
      }
      return "full" as const;
    }
    const { commands } = member as Shop;
    if (!this.#world.has("useKey")) return await commands.write(key, WAIT);
    const options = { ...WAIT, idempotencyKey: key };
    await this.#useKey(
      site,
      member as Shop,
      () => commands.write(key, options),
    );
  }

  async read(
    site: Site,
    member: AnyGroup,
    consistency: "linearizable" | "stale",
  ): Promise<void> {
    const copy = site.copies.all.get(member.group);
    const expected = [...copy?.keys ?? []];
    const writes = await readWrites(this.name, member, {
      ...WAIT,
      consistency,
    });
    const ran = [...this.streams.refused].find((key) => writes.has(key));
    if (ran) fail("exactlyOnce", `${ran} has run, although it was notAppended`);
    if (consistency === "stale") copy?.checkStale(writes);
    else copy?.check(writes, expected);
  }

  /**
   * Writes through every host right after a switch, while they may disagree on the
   * tenant's group. The client would rarely hit that moment.
   */
  writeEverywhere(): void {
    for (const site of this.#world.sites) {
      for (const server of site.servers) {
        const member = site.cluster.catalogOf(server)?.get(this.name);
        if (member === undefined) continue;
        this.#world.deployment.spawn(async () => {
          await server.process.run(() => this.write(site, member)).catch(
            requireRaftError,
          );
        });
      }
    }
  }

  /** Every listed group serves, and its streams show what it has served. */
  async checkEnd(): Promise<void> {
    for (const site of this.#world.sites) {
      const expected = this.expect(site, "The last call of", "storeFull");
      await site.retry(expected, async (catalog) => {
        const member = await catalog.open(this.name, WAIT);
        if (member === undefined) return;
        await this.read(site, member, "linearizable");
        this.streams.expect(site, await this.write(site, member));
      });
    }
  }
}

export function requireRaftError(error: unknown): void {
  if (!isRaftError(error)) throw error;
}
