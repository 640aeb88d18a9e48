/**
 * Starts and controls three processes of `member_process.ts`.
 *
 * @module
 */
import { mkdtemp, rm } from "node:fs/promises";
import { join } from "node:path";
import type { GroupStatus } from "@balsa/raft";
import * as z from "zod";
import type { DelayingRelays } from "./delaying_relay.ts";
import { type Child, startBench } from "./processes.ts";
import type { Context } from "./servers.ts";
import { freePorts } from "../tests/support/ports.ts";
import { sleep } from "../tests/support/waiting.ts";

/** The ids of the members. */
export const IDS: readonly number[] = [1, 2, 3];

type Progress =
  & Pick<
    GroupStatus,
    "appliedIndex" | "id" | "ready" | "snapshotIndex" | "term"
  >
  & {
    readonly role: string;
  };

const STATUS: z.ZodType<Progress> = z.object({
  role: z.string(),
  ready: z.boolean(),
  id: z.number(),
  term: z.number(),
  appliedIndex: z.number(),
  snapshotIndex: z.number(),
});

const POLL_MS = 50;

/** Three members, each in a process of its own. */
export class MemberCluster {
  readonly #directory: string;
  readonly #spawn: (id: number, setup: object) => Child;
  readonly #children = new Map<number, Child>();

  private constructor(
    directory: string,
    spawn: (id: number, setup: object) => Child,
  ) {
    this.#directory = directory;
    this.#spawn = spawn;
  }

  /** Runs `command` of `entry.ts` three times, and waits for the members. */
  static async start(
    context: Context & { readonly relays?: DelayingRelays },
    command: string,
    setup: object,
  ): Promise<MemberCluster> {
    const data = await mkdtemp(join(context.directory, "members-"));
    const ports = await freePorts(IDS.length);
    const advertised = await context.relays?.open(ports) ?? ports;
    const members = advertised.map((port) => `127.0.0.1:${port}`);
    const cluster = new MemberCluster(data, (id, setup) => {
      const tcp = { listen: `127.0.0.1:${ports[id - 1]}` };
      const place = { id, members, tcp, directory: join(data, `${id}`) };
      return startBench(context.runtime, command, { place, ...setup });
    });
    await Promise.all(IDS.map((id) => cluster.restart(id, setup)));
    return cluster;
  }

  /** The ids of the members that are running. */
  get ids(): number[] {
    return [...this.#children.keys()];
  }

  /** Returns the process id of a member. */
  pid(id: number): number {
    return this.#child(id).pid;
  }

  /** Lets a member run an action, and returns its result. */
  ask(id: number, action: string, input?: unknown): Promise<unknown> {
    return this.#child(id).ask({ action, input });
  }

  /** Returns a part of a member's status. */
  async status(id: number): Promise<Progress> {
    return STATUS.parse(await this.ask(id, "status"));
  }

  /** Waits until there is a leader, and returns its id. */
  async leader(): Promise<number> {
    for (;; await sleep(POLL_MS)) {
      for (const id of this.ids) {
        const { ready, role } = await this.status(id);
        if (role === "leader" && ready) return id;
      }
    }
  }

  /** Waits until all running members have applied what the leader has. */
  async settle(): Promise<void> {
    const { appliedIndex } = await this.status(await this.leader());
    for (const id of this.ids) {
      while ((await this.status(id)).appliedIndex < appliedIndex) {
        await sleep(POLL_MS);
      }
    }
  }

  /** Stops a member if it is running, starts it, and waits until it is ready. */
  async restart(id: number, setup: object): Promise<void> {
    await this.stop(id);
    this.#children.set(id, this.#spawn(id, setup));
    await this.ask(id, "ready");
  }

  /** Stops a member. Its data stays. */
  async stop(id: number): Promise<void> {
    await this.#children.get(id)?.stop();
    this.#children.delete(id);
  }

  /** Stops all members and deletes their data. */
  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(IDS.map((id) => this.stop(id)));
    await rm(this.#directory, { recursive: true, force: true });
  }

  #child(id: number): Child {
    const child = this.#children.get(id);
    if (child !== undefined) return child;
    throw new Error(`Cannot ask member ${id}: it is not running`);
  }
}
