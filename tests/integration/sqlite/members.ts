/**
 * Members of a database that run in this process.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { readdirSync } from "node:fs";
import { join } from "node:path";
import {
  type Database,
  type DatabaseOptions,
  openDatabase,
} from "@balsa/raft/sqlite";
import { MemoryNetwork } from "@balsa/raft/testing";
import type { Transport } from "../../../src/contracts/transport.ts";
import { present } from "../../support/present.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";

/** Returns the options of a group with one member. */
export function alone(options: Partial<DatabaseOptions> = {}): DatabaseOptions {
  const transport = new MemoryNetwork().transport();
  const directory = temporaryDirectory();
  const limits = { timeoutMs: 60_000 };
  return {
    id: 1,
    members: ["a:1"],
    log: false,
    directory,
    limits,
    transport,
    ...options,
  };
}

interface Three extends AsyncDisposable {
  readonly all: Database[];
  readonly directories: string[];
  readonly network: MemoryNetwork;
  readonly transports: Transport[];
  readonly leader: Database;
  readonly follower: Database;
  /** Blocks all links of a member. */
  cutOff(db: Database): void;
}

export async function openThree(
  options: Partial<DatabaseOptions> = {},
): Promise<Three> {
  const network = new MemoryNetwork();
  const members = ["m:1", "m:2", "m:3"];
  const transports = members.map(() => network.transport());
  const settings = transports.map((transport, at) =>
    alone({ id: at + 1, members, transport, ...options })
  );
  const all = await Promise.all(settings.map((it) => openDatabase(it)));
  const id = await until(() => all[0]?.group.status().leader ?? false);
  return {
    all,
    directories: settings.map(({ directory }) => directory),
    network,
    transports,
    leader: present(all[id - 1]),
    follower: present(all[id % 3]),
    cutOff({ group }) {
      const own = `m:${group.id}`;
      network.partition([own], members.filter((it) => it !== own));
    },
    async [Symbol.asyncDispose]() {
      await Promise.all(all.map((db) => db.close()));
    },
  };
}

/** Returns the path of the member's cache file whose name matches. */
export function cacheFile(directory: string, name: RegExp): string {
  const cache = join(directory, "sqlite-cache");
  return join(cache, present(readdirSync(cache).find((it) => name.test(it))));
}

/** Asserts that the database is intact, and that a query returns these values. */
export async function assertValues(
  db: Database,
  expected: unknown[],
  sql = "SELECT * FROM t",
): Promise<void> {
  assertEquals((await db.all(sql, [], { arrays: true })).flat(), expected);
  assertEquals(await db.get("PRAGMA integrity_check"), {
    integrity_check: "ok",
  });
}
