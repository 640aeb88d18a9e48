/**
 * Runs servers as processes for disaster tests, which copy and destroy the
 * directories of the servers.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { cpSync, rmSync } from "node:fs";
import { basename, join } from "node:path";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { sleep } from "../../support/waiting.ts";
import { startKv } from "../../support/e2e/examples/kv/program.ts";
import type { TestProcess } from "../../support/e2e/process.ts";

/** Options for starting a member. */
export interface ServeOptions {
  readonly id: number;
  /** The member's directory, relative to {@linkcode Drill.directory}. */
  readonly data: string;
  readonly deployment: string;
  /** Ids of all members, including this one. Without them, the member joins. */
  readonly members?: readonly number[] | undefined;
  /**
   * Maps the id of a member to the id of another member whose Raft address it
   * uses.
   */
  readonly at?: Readonly<Record<number, number>> | undefined;
  /** Additional flags for `serve`. */
  readonly flags?: readonly string[] | undefined;
}

/** An acknowledged write. */
export interface Acknowledged {
  readonly key: string;
  readonly revision: number;
}

/** The writes of all clients. */
export class Load {
  readonly acknowledged: Acknowledged[] = [];
  isOver = false;

  /** Waits until `count` more writes are acknowledged. */
  async more(count: number): Promise<void> {
    const wanted = this.acknowledged.length + count;
    for (let look = 0; this.acknowledged.length < wanted; look++) {
      if (look > 3_000) {
        throw new Error(
          `Timeout while waiting for ${wanted} acknowledged writes`,
        );
      }
      await sleep(10);
    }
  }
}

/** A key with its value and its revision. */
export interface ListedItem {
  readonly key: string;
  readonly value: string;
  readonly revision: number;
}

const REQUEST_MS = 30_000;

/** The directories, ports and server processes of one disaster test. */
export class Drill {
  readonly directory: string = temporaryDirectory();
  readonly #ports: readonly number[];
  readonly #processes: TestProcess[] = [];

  private constructor(ports: readonly number[]) {
    this.#ports = ports;
  }

  /** Reserves addresses for members 1 to `count`. */
  static async of(count: number): Promise<Drill> {
    return new Drill(await freePorts(2 * (count + 1)));
  }

  /** Returns the path of a file or folder in {@linkcode Drill.directory}. */
  path(name: string): string {
    return join(this.directory, name);
  }

  /** The address at which a member serves clients. */
  http(id: number): string {
    return `127.0.0.1:${this.#ports[2 * id]}`;
  }

  /** The address at which a member serves other members. */
  raft(id: number): string {
    return `127.0.0.1:${this.#ports[2 * id + 1]}`;
  }

  copy(from: string, to: string): void {
    cpSync(this.path(from), this.path(to), {
      recursive: true,
      // Skip the lock sockets that killed members have left behind.
      filter: (path) => !basename(path).startsWith("lock-"),
    });
  }

  destroy(name: string): void {
    rmSync(this.path(name), { recursive: true });
  }

  /** Starts a member without waiting for it. */
  launch(options: ServeOptions): TestProcess {
    const { at = {}, data, deployment, flags = [], id, members } = options;
    const addresses = members?.map((member) =>
      `${member}=${this.raft(at[member] ?? member)}`
    );
    const server = startKv([
      "serve",
      ...["--id", `${id}`, "--http", this.http(id)],
      ...["--raft", this.raft(at[id] ?? id)],
      ...["--data", this.path(data), "--deployment", deployment],
      ...addresses ? ["--members", addresses.join(",")] : ["--join"],
      ...flags,
      "--exit-with-stdin",
    ]);
    this.#processes.push(server);
    return server;
  }

  /** Starts a member. Resolves when it is ready, or waits to be added. */
  async serve(options: ServeOptions): Promise<TestProcess> {
    const server = this.launch(options);
    await server.line(options.members ? /^ready / : /^started /);
    return server;
  }

  /** Sends a request to a member and reads the whole response. */
  async request(
    id: number,
    path: string,
    init: RequestInit = {},
  ): Promise<{ readonly status: number; readonly text: string }> {
    const signal = AbortSignal.timeout(REQUEST_MS);
    const url = `http://${this.http(id)}${path}`;
    const response = await fetch(url, { ...init, signal });
    return { status: response.status, text: await response.text() };
  }

  /** Writes unique keys until `load.isOver` is set. Ignores errors. */
  async write(id: number, load: Load): Promise<void> {
    for (let count = 0; !load.isOver; count++) {
      const key = `writer-${id}-${count}.`;
      const body = `value of ${key}`;
      try {
        const init = { method: "PUT", body };
        const { status, text } = await this.request(id, `/kv/${key}`, init);
        if (status !== 200) continue;
        const { revision } = JSON.parse(text);
        load.acknowledged.push({ key, revision });
      } catch {
        // The member was killed, so the outcome is unknown.
      }
    }
  }

  /** Lists all items through a member, with linearizable reads. */
  async list(id: number): Promise<Map<string, ListedItem>> {
    const found = new Map<string, ListedItem>();
    for (let after = "";;) {
      const path = `/kv?limit=1000&after=${encodeURIComponent(after)}`;
      const { status, text } = await this.request(id, path);
      if (status !== 200) throw new Error(`Cannot list: ${text}`);
      const { items, next } = JSON.parse(text);
      for (const { key, value, revision } of items) {
        const plain = Buffer.from(value, "base64").toString();
        found.set(key, { key, value: plain, revision });
      }
      if (next === null) return found;
      after = next;
    }
  }

  /** Kills all processes. */
  async end(): Promise<void> {
    for (const server of this.#processes) await server.signal("SIGKILL");
  }
}

/**
 * Calls `drill` with a new {@linkcode Drill}. Always ends its processes
 * afterwards.
 */
export async function withDrill(
  count: number,
  drill: (site: Drill) => Promise<void>,
): Promise<void> {
  const site = await Drill.of(count);
  try {
    await drill(site);
  } finally {
    await site.end();
  }
}
