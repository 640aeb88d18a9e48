/**
 * Supervises the processes of a cluster. Subclasses add the arguments and the
 * requests of one program.
 *
 * @module
 */
import { join } from "node:path";
import { present } from "../present.ts";
import { temporaryDirectory } from "../temporary_directory.ts";
import { until } from "../waiting.ts";
import type { Network } from "./network.ts";
import {
  type Command,
  type Ended,
  type ProcessOptions,
  TestProcess,
} from "./process.ts";

type Protocol = "raft" | "proxy" | "http" | "etcd";

/** What the members run, and where. Their ids start at 1. */
export interface Layout {
  /** Assigned to the members round-robin. */
  readonly programs: readonly Command[];
  /** One port for each member. */
  readonly ports: Partial<Record<Protocol, readonly number[]>>;
  /** Default: the loopback interface. */
  readonly network?: Network | undefined;
  /** Default: a temporary directory. */
  readonly directory?: string | undefined;
}

const CLOSED = new Error("The cluster is closed");

/** Once a member has exited unexpectedly, every start, stop and wait fails. */
export class ProcessCluster {
  readonly directory: string;
  /** The standard error of all members, each line prefixed with the id. */
  readonly log: string[] = [];
  readonly #layout: Layout;
  readonly #processes = new Map<number, TestProcess>();
  readonly #live = new Set<number>();
  #failure: Error | undefined;

  constructor(layout: Layout) {
    this.#layout = layout;
    this.directory = layout.directory ?? temporaryDirectory();
  }

  /** The ids of the members that should be running. */
  get live(): number[] {
    return [...this.#live].sort((a, b) => a - b);
  }

  port(id: number, protocol: Protocol): number {
    return present(this.#layout.ports[protocol]?.[id - 1]);
  }

  address(id: number, protocol: Protocol = "raft"): string {
    const host = this.#layout.network?.host(id) ?? "127.0.0.1";
    return `${host}:${this.port(id, protocol)}`;
  }

  url(id: number): string {
    return `http://${this.address(id, "http")}`;
  }

  memberDirectory(id: number): string {
    return join(this.directory, `member-${id}`);
  }

  /** Returns the latest process of a member, even if it has ended. */
  process(id: number): TestProcess {
    return present(this.#processes.get(id));
  }

  /** Starts the process of a member without waiting for it. */
  launch(
    id: number,
    args: readonly string[],
    options: ProcessOptions & { readonly program?: Command | undefined } = {},
  ): TestProcess {
    if (this.#failure) throw this.#failure;
    if (this.#processes.get(id)?.isRunning) {
      throw new Error(`Cannot start member ${id}: it is still running`);
    }
    const { network, programs } = this.#layout;
    const { program = present(programs[(id - 1) % programs.length]) } = options;
    const command = [...network?.enter(id) ?? [], ...program, ...args];
    const child = new TestProcess(command, options);
    this.#processes.set(id, child);
    this.#live.add(id);
    child.onLine("err", (line) => this.log.push(`${id}: ${line}`));
    void child.ended.then(({ code, err, signal }) => {
      const message = `Member ${id} has ended with ${signal ?? code}`;
      this.log.push(message);
      if (this.#live.has(id)) this.#failure ??= new Error(`${message}: ${err}`);
    });
    return child;
  }

  /** Sends a signal or calls a function, and waits until the member exits. */
  async end(
    id: number,
    cause: NodeJS.Signals | (() => unknown),
  ): Promise<Ended> {
    if (this.#failure) throw this.#failure;
    const child = this.process(id);
    this.#live.delete(id);
    if (typeof cause === "string") child.send(cause);
    else await cause();
    return await child.end();
  }

  async kill(ids: readonly number[] = this.live): Promise<void> {
    await Promise.all(ids.map((id) => this.end(id, "SIGKILL")));
  }

  /** Polls until `probe` has a result. An error includes the end of the log. */
  async until<T>(
    what: string,
    probe: () => T | false | undefined | Promise<T | false | undefined>,
    everyMs = 100,
  ): Promise<T> {
    const check = () => this.#failure ? Promise.reject(this.#failure) : probe();
    try {
      return await until<T>(check, { what, everyMs });
    } catch (cause) {
      throw new Error([cause, ...this.log.slice(-200)].join("\n"), { cause });
    }
  }

  /**
   * Kills all members, and prevents further starts.
   *
   * @throws {Error} Afterwards, if a member had exited unexpectedly.
   */
  async close(): Promise<void> {
    this.#failure ??= CLOSED;
    this.#live.clear();
    const children = [...this.#processes.values()];
    await Promise.all(children.map((child) => child.signal("SIGKILL")));
    if (this.#failure !== CLOSED) throw this.#failure;
  }

  /** Waits for `start`, and closes the cluster if it fails. */
  async closeOnError(start: Promise<void>): Promise<this> {
    try {
      await start;
      return this;
    } catch (error) {
      await this.close();
      throw error;
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
