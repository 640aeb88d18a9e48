/**
 * Clients use a replicated database through all members. SQLite and its files are
 * real, so a run is reproducible only with the same SQLite version.
 *
 * @module
 */
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { DatabaseSync } from "node:sqlite";
import { isRaftError } from "../../../src/contracts/errors.ts";
import { scaleToElections } from "../../../src/host/access.ts";
import type { LocalHost } from "../../../src/host/local_host.ts";
import { createDatabase } from "../../../src/sqlite/database.ts";
import { SqliteMachine } from "../../../src/sqlite/machine.ts";
import { type Database, SqlError } from "../../../src/sqlite/mod.ts";
import type { SimRandom } from "../../../src/simulator/base/prng.ts";
import { fail } from "../../../src/simulator/base/violation.ts";
import type { SimOptions } from "../../../src/simulator/options/options.ts";
import { Deployment, type Server } from "./scenarios/deployment.ts";
import type { Scenario } from "./scenarios/scenario.ts";
import type { SimParts } from "../../../src/simulator/world/context.ts";
import {
  BALANCES,
  BROKEN_SEAL,
  type Call,
  checkHistory,
  checkMigrations,
  ENTRIES,
  type Entry,
  type Kind,
  KINDS,
  LOOKUP,
  perform,
  SCHEMA,
} from "./sqlite_bank.ts";
import { damageUnusedByte } from "./sqlite_damage.ts";
import { SimThreads } from "./sqlite_threads.ts";

const MAX_MEMBERS = 5;
const CLIENT_COUNT = 6;
const THINK_MS = 600;
const CALL_MS = 6_000;
const RECOVERY_MS = 120_000;
const DAMAGE_MS = 20_000;
/** Enough for the background check to find the last damage. */
const SCRUB_MS = 5_000;
const BUGS = ["corrupt", "machineFailed", "invariantBroken"];
const SLOW_CALLBACKS_MS = [300, 3_000];
const CALLBACKS_MS = [0, 0, 0, 0, 0, 20, 20, 20, 300, ...SLOW_CALLBACKS_MS];
/** Plain writes repeat, so that the leader often gets several at once. */
const MIX: readonly Kind[] = [
  ...KINDS,
  "batch",
  "batch",
  "insert",
  "insert",
  "read",
];

export class SqliteScenario implements Scenario {
  readonly deployment: Deployment;
  readonly counts: { ok: number; unknown: number } = { ok: 0, unknown: 0 };
  /** The situations that have occurred. */
  readonly reached: Set<string> = new Set();
  readonly #directory = mkdtempSync(join(tmpdir(), "balsa-sim-"));
  readonly #settings;
  readonly #threads: SimThreads;
  readonly #machines = new Map<Server, SqliteMachine>();
  readonly #databases = new Map<LocalHost | undefined, Database>();
  /** The checksum of each version. */
  readonly #checksums: (number | undefined)[] = [];
  readonly #calls: Call[] = [];
  /** The calls that have not returned, with their hosts. */
  readonly #pending = new Map<Call, LocalHost | undefined>();
  #floor = 0;
  #migrationCount = 0;
  #hasSchema = false;

  constructor(options: SimOptions, parts: SimParts) {
    const deployment = this.deployment = new Deployment(
      // With small appends, the links would get frames too small for a page.
      { ...options, core: { ...options.core, maxAppendBytes: 1 << 20 } },
      parts,
      (server, host) => this.#run(server, host),
    );
    const random = deployment.random.fork("sqlite");
    this.#settings = {
      holdMs: random.pick([0, 1_000, 1_000]),
      partBytes: random.pick([1, 500, 1 << 20]),
      snapshots: {
        entries: random.pick([3, 10, 50]),
        trailing: random.pick([0, 5]),
      },
    };
    this.#threads = new SimThreads(deployment, this.reached);
    deployment.afterEvent = (server) => this.#compare(server);
  }

  start(): void {
    const { deployment } = this;
    const length = Math.min(deployment.options.members, MAX_MEMBERS);
    const servers = Array.from({ length }, () => deployment.addServer());
    for (const server of servers) server.start();
    for (let count = 0; count < CLIENT_COUNT; count++) {
      const random = deployment.random.fork("client");
      deployment.spawnUser(async () => {
        while (!deployment.isCalm) {
          await this.#call(random.pick(servers), random.pick(MIX), random);
          await deployment.sleep(random.below(THINK_MS));
        }
      });
    }
    const random = deployment.random.fork("damage");
    deployment.spawnUser(async () => {
      while (!deployment.isCalm) {
        const machine = this.#machines.get(random.pick(servers));
        if (machine && damageUnusedByte(machine, random)) {
          this.reached.add("damage");
        }
        await deployment.sleep(random.below(DAMAGE_MS));
      }
    });
  }

  async finish(): Promise<void> {
    const { deployment } = this;
    const random = deployment.random.fork("recovery");
    deployment.spawnUser(async () => {
      await deployment.sleep(SCRUB_MS);
      for (const server of deployment.servers) {
        for (const kind of ["once", "insert", "insert", "read"] as const) {
          while (!await this.#call(server, kind, random)) {
            await deployment.sleep(THINK_MS);
          }
        }
      }
    });
    await deployment.runUntil("progress", RECOVERY_MS, () => this.#obstacle());
    // Without turns, nothing protects a slow callback.
    if (this.#settings.holdMs > 0) {
      deployment.spawnUser(() => this.#checkSlowCallback(random));
      await deployment.runUntil(
        "progress",
        RECOVERY_MS,
        () => this.#obstacle(),
      );
    }
    let first: Uint8Array | undefined;
    for (const [{ number }, machine] of this.#machines) {
      const content = readFileSync(machine.state.file.path);
      if (!content.equals(first ??= content)) {
        fail("stateMachineSafety", `The file of member ${number} differs`);
      }
      using file = new DatabaseSync(machine.state.file.path, {
        readOnly: true,
      });
      const verdict = file.prepare("PRAGMA integrity_check").get()
        ?.integrity_check;
      if (verdict !== "ok") {
        fail("invariant", `The file is damaged: ${verdict}`);
      }
      const ledger = file.prepare(`${ENTRIES} ORDER BY position`).all();
      checkHistory(this.#calls, ledger as unknown as Entry[]);
      const migrated = file.prepare("SELECT * FROM migrated").all();
      checkMigrations(migrated.map((row) => row.number), this.#migrationCount);
    }
  }

  close(): void {
    for (const server of this.deployment.servers) server.process.kill();
    for (const machine of this.#machines.values()) machine.close();
    rmSync(this.#directory, { recursive: true });
  }

  /** Runs a slow transaction while clients write through all members. */
  async #checkSlowCallback(random: SimRandom): Promise<void> {
    const { deployment } = this;
    const { servers } = deployment;
    const owner = random.pick(servers);
    const group = this.#databases.get(owner.host)?.group;
    const before = group?.status();
    let isRunning = true;
    for (const server of servers) {
      const random = deployment.random.fork("rival");
      deployment.spawnUser(async () => {
        while (isRunning) {
          const kind = random.pick(["insert", "transaction"] as const);
          await this.#call(server, kind, random, 0);
          await deployment.sleep(random.below(THINK_MS));
        }
      });
    }
    await deployment.sleep(random.below(THINK_MS));
    const callbackMs = random.pick(SLOW_CALLBACKS_MS);
    const at = this.#calls.length;
    await this.#call(owner, "transaction", random, callbackMs);
    isRunning = false;
    // A new leader knows nothing of the turn.
    if (group?.status().term !== before?.term) return;
    const call = this.#calls[at];
    if (call?.runCount !== 1 || call.outcome !== "ok") {
      const what = `A callback of ${callbackMs} ms on member ${owner.number}`;
      fail("progress", `${what} must run once: ${JSON.stringify(call)}`);
    }
    const role = before?.leader === owner.number ? "leader" : "follower";
    this.reached.add(`callback of ${callbackMs} ms once on a ${role}`);
  }

  async #run(server: Server, host: LocalHost): Promise<void> {
    const { options: { core }, servers } = this.deployment;
    const { electionTicks, heartbeatTicks, maxCommittedBytes } = core;
    const { number: id, process: clock } = server;
    const { snapshots, ...settings } = this.#settings;
    // A simulated crash leaves the real files open.
    this.#machines.get(server)?.close();
    const directory = join(this.#directory, `${id}`);
    const machine = new SqliteMachine({
      clock,
      directory,
      startWorker: this.#threads.of(server),
    });
    this.#machines.set(server, machine);
    const group = await host.startGroup({
      group: 1,
      id,
      members: servers.map(({ address }) => address),
      machine,
      snapshots,
      tuning: { electionTicks, heartbeatTicks, maxCommittedBytes },
    });
    const db = createDatabase(group, machine, {
      ...settings,
      holdMs: scaleToElections(settings.holdMs, group),
      clock,
      timeoutMs: CALL_MS,
    });
    this.#watch(machine);
    this.#databases.set(host, db);
    while (!this.#hasSchema) {
      try {
        await db.migrate([SCHEMA], { timeoutMs: CALL_MS });
        this.#hasSchema = true;
      } catch (error) {
        if (!isRaftError(error)) throw error;
        await clock.outside(this.deployment.sleep(THINK_MS));
      }
    }
  }

  #watch(machine: SqliteMachine): void {
    const { onApplied } = machine;
    const query = machine.query.bind(machine);
    machine.query = (statement) => {
      const outcome = query(statement);
      if (outcome && statement[0] === LOOKUP) this.reached.add("no thread");
      return outcome;
    };
    machine.onApplied = (part, isAccepted) => {
      const { reached } = this;
      if (part === undefined) {
        reached.add(
          machine.summary.stagedRound ? "restore between parts" : "restore",
        );
      } else if (!isAccepted) {
        reached.add(
          part.base === machine.summary.version
            ? "part out of order"
            : "stale base",
        );
      } else if (part.commit !== undefined) {
        if (part.position > 1) reached.add("many parts");
        if (part.commit.receipts.some(([id]) => id !== part.member)) {
          reached.add("forwarded");
        }
      }
      onApplied?.(part, isAccepted);
    };
  }

  /** Compares every version, because a later restore could hide a difference. */
  #compare(server: Server): void {
    const machine = this.#machines.get(server);
    const group = this.#databases.get(server.host)?.group;
    if (!machine || machine.isApplying || !group || group.status().stopped) {
      return;
    }
    const { version } = machine.summary;
    const checksum = machine.checksum();
    if (
      this.#checksums[version] === undefined &&
      readFileSync(machine.state.file.path).includes(BROKEN_SEAL)
    ) {
      fail("stateMachineSafety", `Damage has spread to version ${version}`);
    }
    if ((this.#checksums[version] ??= checksum) === checksum) return;
    fail(
      "stateMachineSafety",
      `The file of member ${server.number} differs at version ${version}`,
    );
  }

  #obstacle(): string | null {
    for (const [{ host, number }, { isApplying, summary }] of this.#machines) {
      const isCurrent = summary.version === this.#checksums.length - 1;
      if (!this.#databases.has(host) || isApplying || !isCurrent) {
        return `member ${number} lags`;
      }
      for (const [call, owner] of this.#pending) {
        if (owner === host) {
          return `${JSON.stringify(call)} hangs on member ${number}`;
        }
      }
    }
    return this.deployment.busy("a call still fails");
  }

  /**
   * Returns true if the call has succeeded.
   *
   * @param callbackMs Makes a call that is patient, and never overdraws.
   */
  async #call(
    server: Server,
    kind: Kind,
    random: SimRandom,
    callbackMs?: number,
  ): Promise<boolean> {
    const { host, process } = server;
    const db = this.#databases.get(host);
    if (db === undefined || !this.#hasSchema) return false;
    const isPatient = callbackMs !== undefined;
    const call = this.#addCall(
      kind,
      isPatient ? 0 : random.between(1, 80),
      random,
    );
    this.#pending.set(call, host);
    const sleep = (ms: number) => process.outside(this.deployment.sleep(ms));
    const shortMs = random.between(1, random.pick([20, 300]));
    const limitMs = isPatient ? RECOVERY_MS : CALL_MS;
    const haste = isPatient ? 0 : 0.1;
    const timeoutMs = random.chance(haste) ? shortMs : limitMs;
    const controller = new AbortController();
    const { signal } = controller;
    if (random.chance(haste)) {
      void sleep(shortMs).then(() => controller.abort());
    }
    // A callback thinks twice.
    const thinkMs = (callbackMs ?? random.pick(CALLBACKS_MS)) / 2;
    const think = () => thinkMs > 0 ? sleep(thinkMs) : Promise.resolve();
    // An outcome also counts if it comes after the client has moved on.
    await server.call(limitMs, async () => {
      try {
        call.result = await perform(
          db,
          call,
          { signal, timeoutMs },
          think,
        ) as Call["result"];
        call.outcome = "ok";
        this.#floor = Math.max(this.#floor, call.result?.position ?? 0);
        if (kind === "migrate") {
          this.#migrationCount = Math.max(
            this.#migrationCount,
            call.migrationCount,
          );
        }
      } catch (error) {
        // Closing the files of a crashed process fails the jobs that it had.
        if (process.isOver) return;
        if (isRaftError(error) && !BUGS.includes(error.code)) {
          if (error.outcome === "notAppended") call.outcome = "notAppended";
          this.reached.add(`${error.code} ${call.outcome}`);
        } else if (
          error instanceof SqlError && error.code === "SQLITE_CONSTRAINT"
        ) {
          call.outcome = "overdrawn";
        } else if (!signal.aborted || error !== signal.reason) {
          this.deployment.time.fail(error);
        }
      }
      call.newestId = this.#calls.length;
      this.#pending.delete(call);
      this.reached.add(`${kind} ${call.outcome}`);
    });
    if (call.outcome === "ok" || call.outcome === "unknown") {
      this.counts[call.outcome]++;
    }
    return call.outcome === "ok";
  }

  #addCall(kind: Kind, amount: number, random: SimRandom): Call {
    const [from = 0, to = 0] = random.shuffle([...BALANCES.keys()]);
    const call: Call = {
      id: this.#calls.length + 1,
      kind,
      from,
      to,
      amount,
      floor: this.#floor,
      migrationCount: this.#migrationCount + random.between(1, 2),
      runCount: 0,
      outcome: "unknown",
    };
    this.#calls.push(call);
    return call;
  }
}
