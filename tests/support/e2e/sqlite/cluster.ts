/**
 * A replicated database with one process each on Deno, Bun and Node, in different
 * time zones.
 *
 * @module
 */
import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import { readdir, readFile } from "node:fs/promises";
import { join } from "node:path";
import { assert, assertEquals } from "@std/assert";
import type { DatabaseOptions } from "../../../../src/sqlite/mod.ts";
import { bundleOf } from "../../../../tools/programs.ts";
import { freePorts } from "../../ports.ts";
import { present } from "../../present.ts";
import { temporaryDirectory } from "../../temporary_directory.ts";
import { until, type UntilOptions } from "../../waiting.ts";
import type { Network } from "../network.ts";
import { type Layout, ProcessCluster } from "../cluster.ts";
import { RpcClient } from "../rpc.ts";
import { commandFor, RUNTIMES } from "../runtimes.ts";
import type { Calls } from "./member.ts";
import type { BaseCalls } from "./serve.ts";

/** The first members. Member 4 can join them. */
export const IDS: readonly number[] = [1, 2, 3];
export const PROGRAM = "tests/support/e2e/sqlite/member.ts";

const COMMANDS = RUNTIMES.map((runtime) => commandFor(runtime));
const TIME_ZONES = ["Asia/Kathmandu", "America/New_York", "Pacific/Auckland"];

/** The calls of a member as the test sees them. They reject with a `CallError`. */
export type Remote<T> = {
  readonly [Name in keyof T]: T[Name] extends (...args: infer A) => infer R
    ? (...args: A) => Promise<Awaited<R>>
    : never;
};

export interface ClusterOptions extends Partial<DatabaseOptions> {
  /** The source of a program that calls `serve`. */
  readonly program?: string;
  /** Replaces Deno's `-A` with the flags of the production page. */
  readonly hasNarrowPermissions?: boolean;
  readonly network?: Network | undefined;
}

/** @typeParam More The calls that the program passes to `serve` */
export class SqliteProcessCluster<More = Calls> extends ProcessCluster {
  readonly #clients = new Map<number, RpcClient>();
  readonly #options: Partial<DatabaseOptions>;

  constructor(layout: Layout, options: Partial<DatabaseOptions>) {
    super(layout);
    this.#options = options;
  }

  /** The members that have ever been started. */
  get ids(): number[] {
    return [...this.#clients.keys()];
  }

  cache(id: number): string {
    return join(this.memberDirectory(id), "sqlite-cache");
  }

  /** The result stays valid when the member restarts. */
  member(id: number): Remote<BaseCalls> & Remote<More> {
    return new Proxy(Object(), {
      get: (_, name: string) => (...args: unknown[]) =>
        present(this.#clients.get(id)).request(name, args),
    });
  }

  /** Starts members, and waits until they are ready. Adds those that are new. */
  async start(
    ids: readonly number[],
    overrides: Partial<DatabaseOptions> = {},
    { limitMs }: UntilOptions = {},
  ): Promise<void> {
    await Promise.all(ids.map(async (id) => {
      const isNew = !IDS.includes(id) && !this.#clients.has(id);
      this.#spawn(id, overrides);
      const add = [{ id, address: this.address(id) }];
      if (isNew) await this.member(1).changeMembership({ add });
      const isReady = async () => (await this.member(id).status()).ready;
      await until(isReady, { everyMs: 50, limitMs });
    }));
  }

  /** Returns the ids of all members, with the leader first. */
  async byRole(): Promise<[number, number, number]> {
    const leader = await until(async () => {
      const all = await Promise.all(IDS.map((id) => this.member(id).status()));
      const [first, ...others] = new Set(all.map((status) => status.leader));
      return others.length === 0 && (first ?? false);
    }, { everyMs: 50 });
    return [leader, 1 + leader % 3, 1 + (leader + 1) % 3];
  }

  /** Asserts that all state files are intact and equal. No call may be running. */
  async assertAgreement(): Promise<void> {
    await Promise.all(this.ids.map(async (id) => {
      const verdict = await this.member(id).all("PRAGMA integrity_check");
      assertEquals(verdict, [{ integrity_check: "ok" }]);
    }));
    await this.assertEqualFiles();
  }

  /** Compares only the bytes, so a member need not understand the schema. */
  async assertEqualFiles(): Promise<void> {
    const hashes = await Promise.all(this.ids.map(async (id) => {
      await this.member(id).all("SELECT 1"); // Waits for all earlier writes.
      const problems = await this.member(id).problems();
      assertEquals(
        problems.filter(({ code }) => code === "stateUnconfirmed"),
        [],
      );
      // A replaced file stays until its last reader has released it.
      const name = await until(async () => {
        const all = await readdir(this.cache(id));
        const states = all.filter((it) => it.startsWith("state"));
        return states.length === 1 && states[0];
      });
      const bytes = await readFile(join(this.cache(id), name));
      assert(bytes.length > 0);
      return createHash("sha256").update(bytes).digest("hex");
    }));
    assertEquals(hashes, hashes.map(() => hashes[0]));
  }

  #spawn(id: number, overrides: Partial<DatabaseOptions>): void {
    const { limits, ...rest } = { ...this.#options, ...overrides };
    const options: DatabaseOptions = {
      id,
      directory: this.memberDirectory(id),
      ...IDS.includes(id)
        ? { members: IDS.map((it) => this.address(it)) }
        : { join: true, address: this.address(id) },
      limits: { timeoutMs: 50_000, ...limits },
      tuning: { stateCheckMs: 1_000 },
      ...rest,
    };
    const env = { TZ: present(TIME_ZONES[(id - 1) % TIME_ZONES.length]) };
    const child = this.launch(id, [JSON.stringify(options)], { env });
    this.#clients.set(id, new RpcClient(child));
  }
}

/** Starts three members. */
export async function startCluster<More = Calls>(
  options: ClusterOptions = {},
): Promise<SqliteProcessCluster<More>> {
  const { hasNarrowPermissions, network, program = PROGRAM, ...rest } = options;
  const [directory, file] = [temporaryDirectory(), bundleOf(program)];
  const permissions = hasNarrowPermissions
    ? documentedPermissions(directory)
    : ["-A"];
  const programs = COMMANDS.map((command) =>
    [...command, file].flatMap((word) => word === "-A" ? permissions : word)
  );
  const ports = { raft: await freePorts(IDS.length + 1) };
  const layout = { directory, network, ports, programs };
  const cluster = new SqliteProcessCluster<More>(layout, rest);
  return await cluster.closeOnError(cluster.start(IDS));
}

function documentedPermissions(directory: string): string[] {
  const page = readFileSync("docs/deployment/production.md", "utf8");
  const [command = ""] = /^deno run .*? main\.ts$/ms.exec(page) ?? [];
  return [...command.matchAll(/--allow-\S+/g)]
    .map(([flag]) => flag.replace("DIR", directory));
}
