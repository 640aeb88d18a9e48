/**
 * A replicated database with one process each on Deno, Bun and Node, in different
 * time zones.
 *
 * @module
 */
import { type ChildProcess, spawn } from "node:child_process";
import { createHash } from "node:crypto";
import { readdir, readFile } from "node:fs/promises";
import { join } from "node:path";
import process from "node:process";
import { assert, assertEquals } from "@std/assert";
import { eachLine } from "../../../examples/kv/server/launcher.ts";
import type { DatabaseOptions } from "../../../src/machines/sqlite/mod.ts";
import { bundleOf, findBun, findNode24 } from "../../../tools/programs.ts";
import { freePorts } from "../../support/ports.ts";
import { present } from "../../support/present.ts";
import { sendSignal } from "../../support/processes.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";
import type { Network } from "../chaos/network.ts";
import type { Calls } from "./member.ts";
import { fromLine, type Response, toLine } from "./protocol.ts";
import type { BaseCalls } from "./serve.ts";

/** The first members. Member 4 can join them. */
export const IDS: readonly number[] = [1, 2, 3];
export const PROGRAM = "tests/e2e/sqlite/member.ts";

const RUNTIMES = [
  { TZ: "Asia/Kathmandu", command: [process.execPath, "run", "-A"] },
  { TZ: "America/New_York", command: [findBun()] },
  { TZ: "Pacific/Auckland", command: [findNode24()] },
];

/** The calls of a member as the test sees them. They reject with a `Failure`. */
export type Remote<T> = {
  readonly [Name in keyof T]: T[Name] extends (...args: infer A) => infer R
    ? (...args: A) => Promise<Awaited<R>>
    : never;
};

export interface ClusterOptions extends Partial<DatabaseOptions> {
  /** The source of a program that calls `serve`. */
  readonly program?: string;
  /** Replaces Deno's `-A`. */
  readonly hasNarrowPermissions?: boolean;
  readonly network?: Network | undefined;
}

class MemberProcess {
  readonly child: ChildProcess;
  readonly log: string[] = [];
  readonly #ended: Promise<Error>;
  readonly #pending = new Map<number, PromiseWithResolvers<unknown>>();
  #lastId = 0;
  #isKilled = false;

  constructor([command = "", ...args]: readonly string[], TZ: string) {
    this.child = spawn(command, args, { env: { ...process.env, TZ } });
    this.child.stdin?.on("error", () => {});
    eachLine(this.child.stderr, (line) => this.log.push(line));
    eachLine(this.child.stdout, (line) => this.#receive(line));
    this.#ended = new Promise((resolve) =>
      this.child.on("close", () => {
        const error = new Error(`A member has ended: ${this.log.join("\n")}`);
        resolve(
          Object.assign(error, { code: this.#isKilled ? "killed" : "crashed" }),
        );
      })
    );
  }

  call(name: string, args: unknown[]): Promise<unknown> {
    const response = Promise.withResolvers();
    this.#pending.set(++this.#lastId, response);
    this.child.stdin?.write(toLine([this.#lastId, name, args]));
    this.#ended.then(response.reject);
    return response.promise;
  }

  async kill(): Promise<void> {
    if (!this.#isKilled) sendSignal(this.child, "SIGKILL");
    this.#isKilled = true;
    await this.#ended;
  }

  #receive(line: string): void {
    try {
      const [id, value, failure] = fromLine<Response>(line);
      const { reject, resolve } = present(this.#pending.get(id));
      this.#pending.delete(id);
      if (failure === undefined) resolve(value);
      else reject(Object.assign(new Error(failure.message), failure));
    } catch (error) {
      // A killed process can leave half a line.
      if (!this.#isKilled) throw error;
    }
  }
}

/** @typeParam More The calls that the program passes to `serve` */
export class Cluster<More = Calls> implements AsyncDisposable {
  /** The latest process of each member. */
  readonly processes: Map<number, MemberProcess> = new Map();
  readonly #root = temporaryDirectory();
  readonly #ports: readonly number[];
  readonly #options: ClusterOptions;

  constructor(ports: readonly number[], options: ClusterOptions) {
    this.#ports = ports;
    this.#options = options;
  }

  get ids(): number[] {
    return [...this.processes.keys()];
  }

  address(id: number): string {
    const host = this.#options.network?.host(id) ?? "127.0.0.1";
    return `${host}:${this.#ports[id - 1]}`;
  }

  directory(id: number): string {
    return join(this.#root, `${id}`);
  }

  cache(id: number): string {
    return join(this.directory(id), "sqlite-cache");
  }

  /** The result stays valid when the member restarts. */
  member(id: number): Remote<BaseCalls> & Remote<More> {
    return new Proxy(Object(), {
      get: (_, name: string) => (...args: unknown[]) =>
        present(this.processes.get(id)).call(name, args),
    });
  }

  /** Starts members, and waits until they are ready. Adds those that are new. */
  async start(ids: readonly number[]): Promise<void> {
    await Promise.all(ids.map(async (id) => {
      const isNew = !IDS.includes(id) && !this.processes.has(id);
      this.#spawn(id);
      const add = [{ id, address: this.address(id) }];
      if (isNew) await this.member(1).changeMembership({ add });
      const isReady = async () => (await this.member(id).status()).ready;
      await until(isReady, { everyMs: 50 });
    }));
  }

  async kill(ids: readonly number[]): Promise<void> {
    await Promise.all(ids.map((id) => this.processes.get(id)?.kill()));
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
      assertEquals((await this.member(id).status()).stateProblem, null);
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

  [Symbol.asyncDispose](): Promise<void> {
    return this.kill(this.ids);
  }

  #spawn(id: number): void {
    const {
      hasNarrowPermissions,
      limits,
      network,
      program = PROGRAM,
      ...rest
    } = this.#options;
    const options: DatabaseOptions = {
      id,
      directory: this.directory(id),
      ...IDS.includes(id)
        ? { members: IDS.map((it) => this.address(it)) }
        : { join: true, address: this.address(id) },
      limits: { timeoutMs: 50_000, ...limits },
      tuning: { stateCheckMs: 1_000 },
      ...rest,
    };
    const { TZ, command } = present(RUNTIMES[(id - 1) % 3]);
    const args = [bundleOf(program), JSON.stringify(options)];
    const words = [...network?.enter(id) ?? [], ...command, ...args];
    if (hasNarrowPermissions && words.includes("-A")) {
      const flags = ["-N", `-R=${this.#root}`, `-W=${this.#root}`];
      words.splice(words.indexOf("-A"), 1, ...flags, "-S=hostname,statfs");
    }
    this.processes.set(id, new MemberProcess(words, TZ));
  }
}

/** Starts three members. */
export async function startCluster<More = Calls>(
  options: ClusterOptions = {},
): Promise<Cluster<More>> {
  const cluster = new Cluster<More>(await freePorts(IDS.length + 1), options);
  try {
    await cluster.start(IDS);
    return cluster;
  } catch (error) {
    await cluster[Symbol.asyncDispose]();
    throw error;
  }
}
