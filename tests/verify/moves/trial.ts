/**
 * Moves one tenant under load, and checks what its clients and the hosts have seen.
 *
 * @module
 */
import { deepStrictEqual, ok } from "node:assert";
import { once } from "node:events";
import { rmSync, writeFileSync } from "node:fs";
import { loadavg } from "node:os";
import { basename } from "node:path";
import { present } from "../../support/present.ts";
import { type Draw, drawFrom } from "../../support/random.ts";
import { sleep, until, withTimeout } from "../../support/waiting.ts";
import type { Case, Fault } from "./cases.ts";
import { BLOCK_BYTES } from "./ledgers.ts";
import { NEIGHBOR, type Server, type Site } from "./site.ts";
import { type Ack, type Route, Writer } from "./writer.ts";

const LIMIT_MS = 120_000;
/** The timeout of the mover's requests for a small tenant. */
const ATTEMPT_MS = 6_000;
/**
 * The memory that a host may need beyond the state itself. This is half the size of
 * the large group, so buffering a whole copy exceeds it.
 */
const MAX_EXTRA_BYTES = 250e6;
/** The default timeout of a call. */
const MAX_NEIGHBOR_PAUSE_MS = 10_000;

function rotate<T>(items: readonly T[], by: number): T[] {
  return [...items.slice(by), ...items.slice(0, by)];
}

export class Trial {
  /** What to print beside the result. */
  readonly figures: string[] = [];
  readonly #site: Site;
  readonly #case: Case;
  readonly #draw: Draw;
  readonly #name: string;
  /** The mover begins with the first source and the first receiver. */
  readonly #sources: readonly Server[];
  readonly #receivers: readonly Server[];
  readonly #allWriters: Writer[] = [];
  /** The receivers' groups up to this number are older than the move. */
  #replaced = 0;

  constructor(site: Site, one: Case) {
    this.#site = site;
    this.#case = one;
    const draw = this.#draw = drawFrom(one.seed);
    this.#name = `${one.machine}-${one.seed}`;
    const [from, to] = rotate(site.clusters, draw(2));
    this.#sources = rotate(present(from), draw(3));
    this.#receivers = rotate(present(one.kind === "undo" ? from : to), draw(3));
    this.figures.push(`${this.#source.label} → ${this.#receiver.label}`);
  }

  get #source(): Server {
    return present(this.#sources[0]);
  }

  get #receiver(): Server {
    return present(this.#receivers[0]);
  }

  [Symbol.dispose](): void {
    for (const writer of this.#allWriters) writer.stop();
  }

  /** @throws {Error} At the first violation. */
  async run(): Promise<void> {
    const [{ blocks, fault }, name] = [this.#case, this.#name];
    const { checksum, group } = await this.#source.call("create", name, blocks);
    await until(() => this.#source.call("write", name, ["early", 1]));
    const { doomed, neighbors, writers } = await this.#startLoad(group);
    const checkMemory = fault ? undefined : await this.#measureMemory();

    const moving = fault ? this.#moveWith(fault, group) : this.#move(group);
    await withTimeout(moving, LIMIT_MS, "move the tenant");
    await this.#untilTidy(this.#receivers);
    const finishing = [...writers, ...neighbors].map((it) => it.finish());
    await withTimeout(Promise.all(finishing), LIMIT_MS, "write after the move");
    this.#checkPauses(writers, neighbors);
    checkMemory?.();

    deepStrictEqual(this.#allWriters.flatMap((it) => [...it.violations]), []);
    this.#checkOneCopy([...writers, ...doomed].flatMap(({ acks }) => acks));
    const retry = await this.#receiver.call("write", name, ["early", 1]);
    ok(retry?.count === 1, "a retry after the move was applied again");
    const counts = Object.fromEntries(
      [["early", 1], ...writers.map(({ acks, id }) => [id, acks.length])],
    );
    for (const host of this.#receivers) {
      deepStrictEqual(await host.call("read", name), {
        blocks,
        checksum,
        counts,
      });
    }
    this.#checkSightings(writers);
    await this.#checkTask(group);
    await this.#receiver.call("delete", name);
    await this.#untilTidy([]);
  }

  async #startLoad(group: number) {
    const [{ kind, machine }, name] = [this.#case, this.#name];
    const start = (tenant: string, routes: readonly Route[]) => {
      // Measuring a pause needs frequent writes.
      const everyMs = tenant === NEIGHBOR ? 200 : this.#case.fault ? 40 : 15;
      const writer = new Writer(tenant, routes, everyMs);
      this.#allWriters.push(writer);
      return writer;
    };
    const doomed = [];
    if (kind === "undo") this.#replaced = group;
    if (kind === "replace") {
      const { group: max } = await this.#receiver.call("create", name, 1);
      this.#replaced = max;
      doomed.push(start(name, this.#receivers.map((it) => [it, { max }])));
    }
    const routes = this.#sources.flatMap((source, at): Route[] => [
      [source],
      [present(this.#receivers[at]), { min: this.#replaced + 1 }],
    ]);
    const writers = [0, 2, 4].map((by) => start(name, rotate(routes, by)));
    const neighbors = this.#case.fault ? [] : this.#site.hosts
      .map((host) => start(NEIGHBOR, [[host]]));
    await until(() => this.#allWriters.every(({ acks }) => acks.length >= 3));
    if (machine === "defined") {
      await until(() =>
        this.#sightings(this.#sources).some((it) => it.taskKey)
      );
    }
    return { doomed, neighbors, writers };
  }

  #move(group: number): Promise<void> {
    return this.#site.mover.call("move", {
      kind: this.#case.kind,
      name: this.#name,
      group,
      sources: this.#sources.map(({ url }) => url),
      receivers: this.#receivers.map(({ url }) => url),
      timeoutMs: this.#case.fault ? ATTEMPT_MS : LIMIT_MS,
    });
  }

  async #moveWith({ action, step, victim }: Fault, group: number) {
    const site = this.#site;
    const server = present(
      {
        mover: site.mover,
        source: this.#source,
        receiver: this.#receiver,
        follower: this.#receivers[1],
      }[victim],
    );
    writeFileSync(site.breakpoints.pathOf(step), "");
    const moving = this.#move(group);
    const reached = once(site.lines, `reached ${step}`);
    ok(await Promise.race([reached, moving]), `no host has reached ${step}`);
    if (action === "kill") await server.kill();
    else site.isolate(server);
    site.record(server.label, action);
    rmSync(site.breakpoints.pathOf(step));

    // The host returns either after the move has finished, or in the middle of it.
    const isLasting = victim !== "mover" && this.#draw(2) === 0;
    if (isLasting) await moving;
    await sleep(this.#draw(action === "cut" && !isLasting ? 4_000 : 500));
    site.record(server.label, "returns");
    if (action === "kill") server.start();
    else site.isolate(undefined);
    await (action === "kill" && victim === "mover"
      ? this.#move(group)
      : moving);
  }

  /** Waits until only `owners` have the tenant, and nothing else is left anywhere. */
  async #untilTidy(owners: readonly Server[]): Promise<void> {
    for (const host of this.#site.hosts) {
      const expected = [NEIGHBOR, ...owners.includes(host) ? [this.#name] : []];
      await withTimeout(host.call("ready"), LIMIT_MS, `start ${host.label}`);
      let found = "";
      await until(async () => {
        const { listed, names, stored, voters } = await host.call("inventory");
        const strays = host.listFiles().filter((path) => {
          // The random digits in a lock's name can look like a group's number.
          if (basename(path).startsWith("lock-")) return false;
          const group = /(?<!\d)0*(1\d{6})(?!\d)/.exec(path)?.[1];
          return group !== undefined && !listed.includes(Number(group));
        });
        found = JSON.stringify({ listed, names, stored, strays, voters });
        return `${names}` === `${expected.sort()}` && strays.length === 0 &&
          `${stored.toSorted()}` === `${[1, ...listed].sort()}` &&
          voters.every((count) => count === 3);
      }, { everyMs: 50 }).catch((cause) => {
        throw new Error(`${host.label} is left with ${found}: ${cause}`);
      });
    }
  }

  #isNew({ group, host }: Pick<Ack, "group" | "host">): boolean {
    return this.#receivers.includes(host) && group > this.#replaced;
  }

  #sightings(hosts: readonly Server[]) {
    return hosts.flatMap((host) =>
      host.sightings.map((it) => ({ ...it, host }))
    )
      .filter(({ name }) => name === this.#name);
  }

  get #newSightings() {
    return this.#sightings(this.#receivers).filter((it) => this.#isNew(it));
  }

  #checkOneCopy(acks: readonly Ack[]): void {
    const fresh = acks.filter((ack) => this.#isNew(ack));
    const firstAt = Math.min(...fresh.map(({ receivedAt }) => receivedAt));
    const late = acks.find((ack) => !this.#isNew(ack) && ack.sentAt > firstAt);
    ok(!late, `an old copy on ${late?.host.label} wrote after the new one`);
    const groups = new Set(
      [...fresh, ...this.#newSightings].map((it) => it.group),
    );
    ok(groups.size === 1, `the move has created the groups ${[...groups]}`);
  }

  /** The new group must never lack anything that the source has acknowledged. */
  #checkSightings(writers: readonly Writer[]): void {
    const seen = this.#newSightings.filter(({ summary }) => summary);
    ok(new Set(seen.map(({ host }) => host)).size === 3, "a host saw nothing");
    for (const { host, summary } of seen) {
      const isComplete = summary?.blocks === this.#case.blocks &&
        writers.every(({ acks, id }) =>
          (summary.counts[id] ?? 0) >=
            acks.filter((it) => !this.#isNew(it)).length
        );
      ok(isComplete, `${host.label} has shown ${JSON.stringify(summary)}`);
    }
  }

  async #checkTask(group: number): Promise<void> {
    if (this.#case.machine !== "defined") return;
    await until(() => this.#newSightings.some(({ taskKey }) => taskKey), {
      what: "see the task run after the move",
    });
    const old = this.#sightings(this.#sources).filter((it) =>
      it.group === group
    );
    const keys = [...old, ...this.#newSightings].flatMap((it) =>
      it.taskKey ?? []
    );
    ok(new Set(keys).size === 1, `the task had the keys ${keys}`);
  }

  #checkPauses(writers: readonly Writer[], neighbors: readonly Writer[]): void {
    const longest = (all: readonly Writer[]) =>
      Math.round(Math.max(...all.map((it) => it.longestPauseMs)));
    const count = writers.flatMap(({ acks }) => acks).length;
    this.figures.push(`${count} writes, paused ${longest(writers)} ms`);
    if (neighbors.length === 0) return;
    const load = loadavg()[0]?.toFixed(1);
    this.figures.push(`neighbors ${longest(neighbors)} ms, load ${load}`);
    ok(longest(neighbors) < MAX_NEIGHBOR_PAUSE_MS, "a neighbor was not served");
  }

  /** Starts measuring the hosts' memory, and returns a function that checks the peaks. */
  async #measureMemory(): Promise<() => void> {
    const { blocks, machine } = this.#case;
    // Let all sources catch up first, or their growing state would be measured.
    for (const host of this.#sources) {
      await until(() =>
        host.call("write", this.#name, ["early", 1]).catch(() => false)
      );
    }
    const meters = [...this.#sources, ...this.#receivers].map((host) => {
      const keepsState = machine !== "disk" && this.#receivers.includes(host);
      const growth = host.measureMemory();
      return () => growth() - (keepsState ? blocks * BLOCK_BYTES : 0);
    });
    return () => {
      const extra = meters.map((read) => read());
      const megabytes = extra.map((bytes) => Math.round(bytes / 1e6));
      this.figures.push(
        `extra MB ${megabytes.slice(0, 3)} → ${megabytes.slice(3)}`,
      );
      ok(Math.max(...extra) < MAX_EXTRA_BYTES, "a host needed too much memory");
    };
  }
}
