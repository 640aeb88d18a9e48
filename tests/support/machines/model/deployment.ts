/**
 * A service on a test cluster, with the faults that it meets and the rules that
 * hold for every machine. Between two actions, at most one member is missing.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { type GroupOf, isRaftError } from "@balsa/raft";
import { connect } from "@balsa/raft/client";
import { shutDownOnSignal } from "@balsa/raft/member";
import { rpcApp } from "@balsa/raft/rpc";
import { startTestCluster, type TestCluster } from "@balsa/raft/testing";
import type { Hono } from "hono";
import type { AnyDefinedGroup } from "../../../../src/host/raft_group.ts";
import { present } from "../../present.ts";
import { eventually, skipTurns } from "./event_loop.ts";
import type { Journal } from "./journal.ts";

export const IDS = [1, 2, 3];
export const QUOTA = 60_000;
export const MAX_ENTRY_BYTES = 16_000;
export const FAULTS = ["shutdown", "stop", "crash", "partition"] as const;

type NewMachine = () => unknown;
type Member = GroupOf<NewMachine>;

export interface Fault {
  readonly kind: typeof FAULTS[number];
  /** A member's id, or 0 for the leader. */
  readonly target: number;
}

export interface CallOptions {
  readonly caller?: string;
  readonly idempotencyKey?: string;
}

/** What a member and a remote client have in common. */
export type Api<Machine> = Pick<
  GroupOf<Machine> & AnyDefinedGroup,
  "commands" | "queries" | "live" | "watch"
>;

/** `code` is that of an error after which nothing has changed. */
export type Outcome<T> =
  | { value: T; code?: undefined }
  | { value?: undefined; code: string };

interface Program<Machine> {
  /** The names that remote clients may call. */
  expose(newMachine: Machine): string[];
  work(member: GroupOf<Machine>, newMachine: Machine): Promise<void>;
}

export class Deployment<Machine extends NewMachine = NewMachine> {
  readonly journal: Journal;
  cluster!: TestCluster<NewMachine>;
  /** The release of each member, by id. */
  readonly releases = new Map<number, Machine>();
  /** The member that is down or cut off. */
  missing: number | undefined;
  /** The member that `shutDownOnSignal` is stopping. */
  shuttingDown: number | undefined;
  /** How often a leader was lost without a chance to hand back its tasks. */
  crashes = 0;
  /** Also counts the graceful stops. */
  interruptions = 0;
  /** The last time that accepted work may have run out of room. */
  exhaustedAt = -Infinity;
  /** Selects the member for calls; 0 is `connect`. */
  route = 0;
  /** A fault that occurs this many turns into the next command. */
  ambush: Fault & { readonly turns: number } | undefined;
  /** Brings members back after a fault. The operator may watch over that. */
  recover = (_ids: readonly number[], restart: () => Promise<unknown>) =>
    restart();
  readonly #program: Program<Machine>;
  readonly #apps = new Map<number, () => Hono>();
  readonly #clients = new Map<string, unknown>();
  #serial = 0;

  constructor(journal: Journal, program: Program<Machine>) {
    this.journal = journal;
    this.#program = program;
  }

  get now(): number {
    return this.cluster.now;
  }

  /** The members to which a load balancer would send calls. */
  get serving(): Member[] {
    return this.cluster.members
      .filter((it) => it.id !== this.missing && it.status().ready);
  }

  /** The status of the member that has applied the most. */
  get status(): ReturnType<Member["status"]> {
    return this.cluster.members.map((it) => it.status())
      .reduce((a, b) => b.appliedIndex > a.appliedIndex ? b : a);
  }

  get bytes(): number {
    return this.status.stateBytes ?? 0;
  }

  get isFull(): boolean {
    return this.bytes >= QUOTA;
  }

  /** True if accepted work may run out of room too. */
  get isExhausted(): boolean {
    return this.bytes >= 1.1 * QUOTA;
  }

  get isQuiesced(): boolean {
    return this.serving.every((it) => it.status().quiesced);
  }

  nextSerial(): number {
    return ++this.#serial;
  }

  async start(newMachine: Machine, backup?: Uint8Array): Promise<void> {
    this.cluster = await startTestCluster<NewMachine>(newMachine, {
      now: backup ? this.now : Date.UTC(2030, 0),
      backup: backup && ReadableStream.from([backup]),
      limits: {
        maxStateBytes: QUOTA,
        maxEntryBytes: MAX_ENTRY_BYTES,
        timeoutMs: 30_000,
      },
      snapshots: { entries: 100, trailing: 10 },
      tuning: { tickMs: 100, heartbeatTicks: 2, quiesceTicks: 25 },
    });
    this.missing = undefined;
    this.#clients.clear();
    for (const id of IDS) this.#attach(id, newMachine);
  }

  #attach(id: number, newMachine: Machine): void {
    const member = this.cluster.member(id);
    this.releases.set(id, newMachine);
    this.#program.work(member as GroupOf<Machine>, newMachine)
      .catch((error) => this.journal.check("work() goes on", false, error));
    let app: Hono | undefined;
    this.#apps.set(id, () =>
      app ??= rpcApp(member as AnyDefinedGroup, {
        expose: this.#program.expose(newMachine) as never[],
        authorize: ({ request }) => request.headers.get("caller") ?? undefined,
      }));
    void (async () => {
      for await (const event of member.events()) {
        if (event.type !== "snapshot") continue;
        this.journal.reach("snapshot installed", event.kind === "installed");
      }
    })();
  }

  /** Returns the current route, the options for it, and its member if it is local. */
  reach(caller: string): [Api<Machine>, CallOptions, Member?] {
    this.journal.reach(this.route === 0 ? "remote call" : "local call");
    if (this.route > 0) {
      const { serving } = this;
      const member = present(serving[this.route % serving.length]);
      return [member as unknown as Api<Machine>, { caller }, member];
    }
    const client = this.#clients.get(caller) ??
      connect(IDS.map((id) => `http://member-${id}`), {
        headers: { caller },
        fetch: async (url, init) => {
          const id = Number(/\d/.exec(String(url)));
          const { stopped } = this.cluster.member(id).status();
          if (stopped) throw new TypeError("Connection refused");
          return await present(this.#apps.get(id))().request(url, init);
        },
      });
    this.#clients.set(caller, client);
    return [client as Api<Machine>, {}];
  }

  async query<T>(
    caller: string,
    call: (queries: Api<Machine>["queries"], options: object) => Promise<T>,
  ): Promise<T> {
    const [api, options] = this.reach(caller);
    return await call(api.queries, options);
  }

  /** Runs a command to a known outcome. Any code but `refusals` is an error. */
  async command<T>(
    caller: string,
    call: (commands: Api<Machine>["commands"], options: object) => Promise<T>,
    refusals: readonly string[] = [],
  ): Promise<Outcome<T>> {
    const { ambush, journal } = this;
    this.ambush = undefined;
    const key = ambush && { idempotencyKey: `retry-${this.nextSerial()}` };
    const send = () => {
      const [api, options] = this.reach(caller);
      return call(api.commands, { ...key, ...options });
    };
    const isMixed = new Set(this.releases.values()).size > 1;
    journal.reach("call with two releases running", isMixed);
    try {
      const value = await (ambush ? this.#sendDuring(ambush, send) : send());
      journal.note("  returned", value);
      return { value };
    } catch (error) {
      const { code } = Object(error);
      journal.note("  refused", code, this.bytes);
      journal.reach("call refused by a full store", code === "storeFull");
      if (refusals.includes(code)) return { code };
      if (code !== "tooManyKeys" || !key) throw error;
      return await this.command(caller, call, refusals);
    } finally {
      this.checkLimits();
    }
  }

  async #sendDuring<T>(
    fault: Fault & { turns: number },
    send: () => Promise<T>,
  ): Promise<T> {
    await this.heal();
    const injection = skipTurns(fault.turns).then(() =>
      this.injectFault(fault)
    );
    const [first] = await Promise.allSettled([send(), injection]);
    await injection;
    if (first.status === "fulfilled") return first.value;
    if (!isRaftError(first.reason)) throw first.reason;
    this.journal.reach("call repeated after a fault");
    return await send();
  }

  /** Runs a command that adds rows, and checks it against the quota. */
  async insert<T>(
    ...[caller, call, refusals = []]: Parameters<typeof this.command<T>>
  ): Promise<Outcome<T>> {
    const [before, isCalm] = [this.bytes, !this.ambush];
    const outcome = await this.command(caller, call, [
      "storeFull",
      ...refusals,
    ]);
    const sizes = [before, this.bytes];
    // The margin is for tasks in progress, and for the indexes of other releases.
    if (isCalm && outcome.code === "storeFull") {
      const isFull = Math.max(...sizes) > 0.7 * QUOTA;
      this.journal.check("2: only a full store refuses", isFull, sizes);
    }
    return outcome;
  }

  /** Runs a command that continues accepted work. */
  async update<T>(
    ...[caller, call, refusals = []]: Parameters<typeof this.command<T>>
  ): Promise<Outcome<T>> {
    const { isExhausted, isFull } = this;
    const outcome = await this.command(caller, call, [
      "storeFull",
      ...refusals,
    ]);
    this.journal.reach("update in a full store", isFull && !outcome.code);
    this.journal.check(
      "2: updates can use the reserve",
      outcome.code !== "storeFull" || isExhausted || this.isExhausted,
      this.bytes,
    );
    return outcome;
  }

  checkLimits(): void {
    const { bytes, journal } = this;
    if (this.isExhausted) this.exhaustedAt = this.now;
    journal.reach("reserve used up", bytes >= 1.2 * QUOTA);
    const limit = 1.5 * QUOTA + MAX_ENTRY_BYTES;
    journal.check(
      "2: the state stays within the reserve",
      bytes <= limit,
      bytes,
    );
    for (const member of this.cluster.members) {
      const { stopped } = member.status();
      const isExpected = !stopped || member.id === this.missing;
      journal.check("no member stops by itself", isExpected, stopped);
    }
  }

  async advance(ms: number): Promise<void> {
    this.journal.reach("time passes while quiesced", ms > 0 && this.isQuiesced);
    this.checkLimits();
    await this.cluster.advance(ms);
    this.checkLimits();
  }

  /** Takes a member out, after bringing back the one that is missing. */
  async injectFault({ kind, target }: Fault): Promise<void> {
    await this.heal();
    const { cluster, isQuiesced, journal } = this;
    const leader = await cluster.leader();
    const id = this.missing = target || leader.id;
    journal.note(`  ${kind} of member ${id}, while ${leader.id} leads`);
    journal.count(`${kind} of a ${id === leader.id ? "leader" : "follower"}`);
    journal.reach("fault while quiesced", isQuiesced);
    journal.reach("fault in a full store", this.isFull);
    this.interruptions++;
    if (kind === "stop") await cluster.stop(id);
    else if (kind === "shutdown") await this.#shutDown(id);
    else {
      if (id === leader.id) this.crashes++;
      if (kind === "crash") await cluster.crash(id);
      else {
        const others = IDS.filter((it) => it !== id);
        cluster.network.partition(
          ...[[id], others].map((ids) => ids.map((it) => cluster.address(it))),
        );
      }
    }
    // A quiesced group is left to notice the loss by itself.
    if (!isQuiesced) await cluster.leader();
    await this.#awaitService();
  }

  async transfer(to: number): Promise<void> {
    await this.heal();
    this.interruptions++;
    await (await this.cluster.leader()).transferLeadership(to);
    await this.#awaitService();
  }

  async #shutDown(id: number): Promise<void> {
    this.shuttingDown = id;
    const options = { signal: AbortSignal.abort(), exit: false, drainMs: 0 };
    const code = await shutDownOnSignal(this.cluster.member(id), options);
    this.journal.equal("a shutdown succeeds", code, 0);
    this.shuttingDown = undefined;
  }

  async #awaitService(): Promise<void> {
    if (await eventually(() => this.serving.length > 0)) return;
    const reasons = this.cluster.members.flatMap((it) => it.explain().reasons);
    throw new Error(`No member is ready: ${reasons.join(". ")}`);
  }

  async heal(): Promise<void> {
    const { cluster, missing } = this;
    if (missing === undefined) return;
    cluster.network.heal();
    if (cluster.member(missing).status().stopped) {
      await this.recover([missing], () => this.restart(missing));
    } else await cluster.advance(0);
    this.missing = undefined;
  }

  async restart(
    id: number,
    newMachine: Machine = present(this.releases.get(id)),
    acknowledged: number = this.status.appliedIndex,
  ): Promise<void> {
    const { cluster, journal } = this;
    const old = cluster.member(id);
    this.interruptions++;
    await cluster.stop(id);
    let hasFailed = false;
    const restarted = cluster.restart(id, newMachine);
    restarted.catch(() => hasFailed = true);
    // A program gets its member before that has caught up.
    while (cluster.member(id) === old && !hasFailed) await skipTurns(1);
    if (hasFailed) await restarted;
    this.#attach(id, newMachine);
    const member = cluster.member(id);
    member.ready.then(() => {
      const { appliedIndex, ready } = member.status();
      journal.check(
        "4: a ready member has all earlier writes",
        !ready || appliedIndex >= acknowledged,
        { id, appliedIndex, acknowledged },
      );
    }, () => {});
    await restarted;
  }

  /** Stops or crashes all members, and starts them again `ms` later. */
  async blackOut(ms: number, isGraceful: boolean): Promise<void> {
    const { cluster, status: { appliedIndex } } = this;
    if (isGraceful) await cluster.stop();
    else {
      this.crashes++;
      await Promise.all(IDS.map((id) => cluster.crash(id)));
    }
    cluster.network.heal();
    await cluster.advance(ms);
    await this.recover(
      IDS,
      () =>
        Promise.all(IDS.map((id) => this.restart(id, undefined, appliedIndex))),
    );
    this.missing = undefined;
    await this.#awaitService();
  }

  async backUp(member: Member = present(this.serving[0])): Promise<Buffer> {
    const backup = await member.backup();
    const copy = (chunk: Uint8Array) => Buffer.from(chunk);
    return Buffer.concat(await Array.fromAsync(backup.chunks(), copy));
  }

  async restore(newMachine: Machine, backup: Uint8Array): Promise<void> {
    this.crashes++;
    this.interruptions++;
    await this.cluster.stop();
    await this.start(newMachine, backup);
    this.exhaustedAt = this.now;
    this.journal.reach("backup restored");
  }

  /** Purges all members, and searches their backups for the deleted secrets. */
  async purge(deleted: readonly string[]): Promise<void> {
    await Promise.all(this.cluster.members.map((it) => it.purge()));
    for (const member of this.serving) {
      const text = (await this.backUp(member)).toString("latin1");
      const found = new Set(text.match(/<secret \d+>/g));
      const kept = deleted.filter((it) => found.has(it));
      this.journal.equal("4: a purge erases deleted data", kept, []);
    }
    this.journal.reach("secret erased", deleted.length > 0);
  }
}
