/**
 * Moves one tenant under load, and checks what its clients and the hosts have seen.
 *
 * @module
 */
import { deepStrictEqual, doesNotMatch, match, ok } from "node:assert";
import { once } from "node:events";
import { rmSync, writeFileSync } from "node:fs";
import { loadavg } from "node:os";
import { basename, join } from "node:path";
import type { Ended } from "../../support/e2e/process.ts";
import { present } from "../../support/present.ts";
import { type Draw, drawFrom } from "../../support/random.ts";
import { sleep, until, withTimeout } from "../../support/waiting.ts";
import { type Balancer, startBalancer } from "./balancer.ts";
import type { Step } from "./breakpoints.ts";
import type { Case, Fault, Kind } from "./cases.ts";
import { BLOCK_BYTES } from "./ledgers.ts";
import { NEIGHBOR, type Server, type Site } from "./site.ts";
import { type Ack, RETRYABLE, type Route, Writer } from "./writer.ts";

const LIMIT_MS = 120_000;
/**
 * The memory that a host may need beyond the state itself. This is half the size of
 * the large group, so buffering a whole copy exceeds it.
 */
const MAX_EXTRA_BYTES = 250e6;
/** What the command needs to move a tiny tenant, roughly. */
const MOVER_BYTES = 100e6;
/** The default timeout of a call. */
const MAX_NEIGHBOR_PAUSE_MS = 10_000;
/** Above all group numbers. */
const DESTINATION_RANK = 1e9;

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
  readonly #balancers: Balancer[] = [];
  /** The number of the source's group before the move. */
  #original = 0;
  #isOver = false;

  constructor(site: Site, one: Case) {
    this.#site = site;
    this.#case = one;
    const draw = this.#draw = drawFrom(one.seed);
    this.#name = `${one.machine}-${one.seed}`;
    const [from, to] = rotate(site.clusters, draw(2));
    this.#sources = rotate(present(from), draw(3));
    this.#receivers = rotate(
      present(one.kind === "replace" ? from : to),
      draw(3),
    );
    site.mover.runtime = draw(3);
    site.mover.peakBytes = 0;
    const path = [this.#source, site.mover, this.#receiver];
    this.figures.push(path.map(({ label }) => label).join(" → "));
  }

  get #source(): Server {
    return present(this.#sources[0]);
  }

  get #receiver(): Server {
    return present(this.#receivers[0]);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isOver = true;
    for (const writer of this.#allWriters) writer.stop();
    for (const { nginx } of this.#balancers) await nginx.signal("SIGKILL");
  }

  /** @throws {Error} At the first violation. */
  async run(): Promise<void> {
    const [{ blocks, isMeasured }, name] = [this.#case, this.#name];
    const { checksum, group } = await this.#source.call("create", name, blocks);
    this.#original = group;
    await this.#writeEarly(this.#source);
    const { neighbors, writers } = await this.#startLoad();
    const checkMemory = isMeasured ? await this.#measureMemory() : undefined;

    const done = await withTimeout(
      this.#operate(),
      LIMIT_MS,
      "move the tenant",
    );
    const owners = done === "cancel" ? this.#sources : this.#receivers;
    const owner = present(owners[0]);
    await this.#untilTidy(owners);
    const finishing = [...writers, ...neighbors].map((it) => it.finish());
    await withTimeout(Promise.all(finishing), LIMIT_MS, "write after the move");
    this.#checkPauses(writers, neighbors);
    checkMemory?.();

    deepStrictEqual(this.#allWriters.flatMap((it) => [...it.violations]), []);
    const retry = await this.#writeEarly(owner);
    ok(retry.count === 1, "a retry after the move was applied again");
    const last = this.#rankOf({ host: owner, group: retry.group });
    const counts = Object.fromEntries(
      [["early", 1], ...writers.map(({ acks, id }) => [id, acks.length])],
    );
    for (const host of owners) {
      deepStrictEqual(await host.call("read", name), {
        blocks,
        checksum,
        counts,
      });
    }
    this.#checkOneCopy(last);
    this.#checkSightings(writers, last);
    await this.#checkTask(last);
    await owner.call("delete", name);
    await this.#untilTidy([]);
  }

  /** Makes a write that must take effect only once, however often it is sent. */
  #writeEarly(host: Server) {
    return until(() =>
      host.call("write", this.#name, ["early", 1]).catch((error) => {
        if (!RETRYABLE.includes(error.code)) throw error;
        return undefined;
      })
    );
  }

  async #startLoad() {
    const [{ isMeasured, kind, machine }, name] = [this.#case, this.#name];
    const start = (tenant: string, routes: readonly Route[]) => {
      // Measuring a pause needs frequent writes.
      const everyMs = tenant === NEIGHBOR ? 200 : isMeasured ? 15 : 40;
      const writer = new Writer(tenant, routes, everyMs);
      this.#allWriters.push(writer);
      return writer;
    };
    const isReplace = kind === "replace";
    if (isReplace) {
      const args = ["groups", "backup", name, this.#backupFile];
      await this.#succeed(this.#balsa(args, this.#sources));
      // The restore discards these writes. The other writers wait for the new group.
      start(name, this.#sources.map((it) => [it, { max: this.#original }]));
    }
    const range = { min: isReplace ? this.#original + 1 : 0 };
    const routes = this.#sources.flatMap((source, at): Route[] => [
      [source, range],
      [present(this.#receivers[at]), range],
    ]);
    const writers = [0, 2, 4].map((by) => start(name, rotate(routes, by)));
    const neighbors = isMeasured
      ? this.#site.hosts.map((host) => start(NEIGHBOR, [[host]]))
      : [];
    const active = this.#allWriters.slice(0, isReplace ? 1 : undefined);
    await until(() => active.every(({ acks }) => acks.length >= 3));
    if (machine === "defined") {
      await until(() => this.#sightings.some((it) => it.taskKey));
    }
    return { neighbors, writers };
  }

  get #backupFile(): string {
    return join(this.#site.directory, `${this.#name}.backup`);
  }

  #urlsOf(hosts: readonly Server[]): string {
    const at = this.#sources.includes(present(hosts[0])) ? 0 : 1;
    return this.#balancers[at]?.url ?? `${hosts.map((it) => it.address)}`;
  }

  #balsa(args: readonly string[], hosts: readonly Server[]): Promise<Ended> {
    return this.#site.mover.run([
      ...args,
      ...["--endpoint", this.#urlsOf(hosts)],
      ...["--token-file", this.#source.tokenFile],
      ...this.#balancers[0]?.flags ?? [],
    ], this.#balancers.length > 0);
  }

  /** Runs a command once. It prefers the hosts at the position `first`. */
  #runOnce(kind: Kind, { first = 0, lost = "" } = {}): Promise<Ended> {
    const name = this.#name;
    if (kind === "replace") {
      return this.#balsa([
        ...["groups", "restore", name, this.#backupFile, "--replace"],
        ...["--timers", "keep", "--idempotency-key", name],
      ], this.#receivers);
    }
    return this.#balsa([
      ...["groups", "move", name],
      ...["--to", this.#urlsOf(rotate(this.#receivers, first))],
      ...["--to-token-file", this.#receiver.tokenFile],
      ...kind === "cancel" ? ["--cancel"] : [],
      ...lost ? ["--lost", lost] : [],
    ], rotate(this.#sources, first));
  }

  async #succeed(running: Promise<Ended>): Promise<void> {
    const { code, err } = await running;
    ok(code === 0, `the command has failed without a fault: ${err}`);
  }

  /** Runs a command until it succeeds, as an operator would. */
  async #repeat(kind: Kind): Promise<void> {
    while (!this.#isOver && (await this.#runOnce(kind)).code !== 0) {
      await sleep(2_000);
    }
  }

  /** Returns the kind of the command that has succeeded. */
  async #operate(): Promise<Kind> {
    const { fault, kind, nginx, rival } = this.#case;
    if (rival) return await this.#race(rival.kind, rival.step);
    for (const hosts of [this.#sources, this.#receivers]) {
      if (nginx) this.#balancers.push(await startBalancer(hosts, nginx));
    }
    if (kind === "cancel") {
      const held = await this.#holdAt("fenced", () => this.#runOnce("move"));
      await this.#site.mover.kill();
      held.release();
    }
    if (fault) await this.#repeatWith(fault);
    else if (kind === "cancel") await this.#cancelWhileDown();
    else await this.#succeed(this.#runOnce(kind));
    return kind;
  }

  /** Starts a command, and holds it at a step until `release` is called. */
  async #holdAt<T>(step: Step, start: () => Promise<T>) {
    const { breakpoints, lines } = this.#site;
    writeFileSync(breakpoints.pathOf(step), "");
    const running = start();
    // The hosts may still be erasing when the command ends.
    const [first]: Server[] = await withTimeout(
      once(lines, `reached ${step}`),
      LIMIT_MS / 2,
      `reach ${step}`,
    );
    const release = () => rmSync(breakpoints.pathOf(step));
    return { first, release, running };
  }

  async #repeatWith({ action, step, victim }: Fault): Promise<void> {
    const [site, { kind }] = [this.#site, this.#case];
    const { first, release, running } = await this.#holdAt(
      step,
      () => this.#repeat(kind),
    );
    const server = present(
      {
        mover: site.mover,
        source: this.#source,
        receiver: this.#receiver,
        follower: this.#receivers[1],
        first,
      }[victim],
    );
    if (action === "kill") await server.kill();
    else site.isolate(server);
    site.record(server, action);
    release();

    // The host returns either after the command has succeeded, or before that.
    const isLasting = victim !== "mover" && this.#draw(2) === 0;
    if (isLasting && action === "cut") {
      // The operator does not wait a minute for a silent host. A restore notices
      // Ctrl-C only between its requests.
      await Promise.race([running, sleep(8_000)]);
      await site.mover.kill(kind === "replace" ? "SIGKILL" : "SIGINT");
    }
    if (isLasting) await running;
    await sleep(this.#draw(action === "cut" && !isLasting ? 4_000 : 500));
    site.record(server, "returns");
    if (action === "cut") site.isolate(undefined);
    else if ("start" in server) server.start();
    await running;
  }

  async #race(kind: Kind, step: Step): Promise<Kind> {
    const { release, running } = await this.#holdAt(
      step,
      () => this.#runOnce("move"),
    );
    const racing = this.#runOnce(kind, { first: this.#draw(3) });
    await sleep(this.#draw(2_000));
    release();
    const [own, rival] = [(await running).code, (await racing).code];
    this.figures.push(`exit codes ${own} and ${rival}`);
    ok(kind === "move" || own !== 0 || rival !== 0, "moved and canceled");
    if (rival === 0) return kind;
    if (own !== 0) await this.#repeat("move");
    return "move";
  }

  async #cancelWhileDown(): Promise<void> {
    for (const host of this.#receivers) await host.kill();
    const { code, err } = await this.#runOnce("cancel");
    deepStrictEqual(code, 1);
    match(err, /the destination.* status 502.*The move is unfinished/s);
    // A pasted `--lost` would leave two copies if only the URL is wrong.
    doesNotMatch(err, /JSON|<html|--lost/);
    const lost = present(/"([\w-]+)" is shut down for good/.exec(err)?.[1]);
    await this.#succeed(this.#runOnce("cancel", { lost }));
    for (const host of this.#receivers) host.start();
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

  /**
   * Orders the copies by age. Each canceled attempt gives the source a new group, and
   * the destination's group comes last.
   */
  #rankOf({ group, host }: Pick<Ack, "group" | "host">): number {
    return this.#sources.includes(host) ? group : group + DESTINATION_RANK;
  }

  get #sightings() {
    return this.#site.hosts.flatMap((host) =>
      host.sightings.filter(({ name }) => name === this.#name)
        .map((it) => ({ ...it, host, rank: this.#rankOf({ ...it, host }) }))
    );
  }

  #checkOneCopy(last: number): void {
    const acks = this.#allWriters.filter(({ name }) => name === this.#name)
      .flatMap(({ acks }) => acks)
      .map((ack) => ({ ...ack, rank: this.#rankOf(ack) }));
    for (const { rank, receivedAt } of acks) {
      const late = acks.find((it) => it.rank < rank && it.sentAt > receivedAt);
      ok(!late, `an old copy on ${late?.host.label} wrote after a new one`);
    }
    for (const { group, rank } of [...acks, ...this.#sightings]) {
      const isSource = this.#case.kind === "move"
        ? rank < Math.min(last, DESTINATION_RANK)
        : rank === this.#original;
      ok(isSource || rank === last, `group ${group} is an extra copy`);
    }
  }

  /** A new group must have everything that an older one has acknowledged. */
  #checkSightings(writers: readonly Writer[], last: number): void {
    const seen = this.#sightings.filter((it) =>
      it.summary && it.rank > this.#original
    );
    const hosts = seen.filter((it) => it.rank === last).map((it) => it.host);
    ok(new Set(hosts).size === 3, "a host saw nothing");
    for (const { host, rank, summary } of seen) {
      const isComplete = summary?.blocks === this.#case.blocks &&
        writers.every(({ acks, id }) =>
          (summary.counts[id] ?? 0) >=
          acks.filter((it) => this.#rankOf(it) < rank).length
        );
      ok(isComplete, `${host.label} has shown ${JSON.stringify(summary)}`);
    }
  }

  async #checkTask(last: number): Promise<void> {
    if (this.#case.machine !== "defined") return;
    await until(
      () => this.#sightings.some((it) => it.taskKey && it.rank === last),
      {
        what: "see the task run after the move",
      },
    );
    const keys = this.#sightings.flatMap((it) => it.taskKey ?? []);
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

  /** Starts measuring the memory, and returns a function that checks the peaks. */
  async #measureMemory(): Promise<() => void> {
    const { blocks, machine } = this.#case;
    // Let all sources catch up first, or their growing state would be measured.
    for (const host of this.#sources) await this.#writeEarly(host);
    for (const host of this.#site.hosts) await host.call("collectGarbageOften");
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
      const { peakBytes } = this.#site.mover;
      this.figures.push(`mover ${Math.round(peakBytes / 1e6)} MB in all`);
      ok(Math.max(...extra) < MAX_EXTRA_BYTES, "a host needed too much memory");
      ok(
        peakBytes < MOVER_BYTES + MAX_EXTRA_BYTES,
        "the mover needed too much memory",
      );
    };
  }
}
