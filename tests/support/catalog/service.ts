/**
 * One service on three servers in memory, either as a single group or as a named
 * group of a catalog. Tests see no difference between the two.
 *
 * @module
 */
import { setImmediate } from "node:timers";
import { defineMachine, type GroupOf, RaftHost, Table } from "@balsa/raft";
import {
  type Catalog,
  type NamedGroupOptions,
  startCatalog,
} from "@balsa/raft/catalog";
import { startMember } from "@balsa/raft/member";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import * as z from "zod";
import { present } from "../present.ts";
import { until } from "../waiting.ts";
import { addressOf } from "./hosts.ts";

export const KINDS = ["startMember", "a named group"] as const;
export const SERVERS = [1, 2, 3];
/** A name that could be mistaken for the number of another group. */
export const TENANT = "1000001";

/** Returns a release of the service's machine with this schema for its rows. */
function defineNotes(row: z.ZodString) {
  return defineMachine({
    state: { notes: new Table({ key: z.int(), row }) },
    tasks: { fetch: { report: "add" } },
    commands: {
      add: {
        input: z.string(),
        run({ notes }, text, ctx) {
          notes.set(ctx.id, text);
          if (text === "throw") throw new Error("refused");
          return ctx.id;
        },
      },
      remove: { input: z.int(), run: ({ notes }, id) => void notes.delete(id) },
      plan: {
        input: z.int(),
        run(_, ms, ctx) {
          ctx.after(ms, "add", "timer");
          ctx.after(ms, "fetch");
        },
      },
    },
    queries: { all: ({ notes }) => [...notes.values()] },
  });
}

export const newNotes = defineNotes(z.string());
/** A release that rejects notes of one character. */
export const newStrictNotes = defineNotes(z.string().min(2));

export type Notes = GroupOf<typeof newNotes>;

export interface Server {
  /** What the program passes to `adminApp`, `scheduleBackups` and the like. */
  readonly owner: Notes | Catalog<Notes>;
  /** The group in which the operator changes the members. */
  readonly first: Notes | Catalog<Notes>["member"];
  /** Why the service's member could not start. */
  readonly failures: unknown[];
  /** Set once the service's member has started. */
  readonly member: Notes | undefined;
  stop(): Promise<void>;
}

/** The servers' configuration, which a test may change between starts. */
export interface ServiceSettings extends Pick<NamedGroupOptions, "limits"> {
  deployment?: string;
  join?: boolean;
  /** The servers' addresses after all of them have moved. */
  moved?: { id: number; address: string }[];
  newMachine?: () => ReturnType<typeof newNotes>;
  recheck?: number;
}

export class Service {
  readonly network = new MemoryNetwork({ schedule: setImmediate });
  readonly disks = new Map<number, MemoryStorage>();
  readonly fullDisks = new Set<number>();
  readonly #servers = new Map<number, Server>();
  readonly #kind: typeof KINDS[number];
  readonly settings: ServiceSettings;

  constructor(kind: typeof KINDS[number], settings: ServiceSettings) {
    this.#kind = kind;
    this.settings = settings;
  }

  server(n: number): Server {
    return present(this.#servers.get(n));
  }

  at(n: number): Notes {
    return present(this.server(n).member);
  }

  /** Starts all servers, and lets server 1 lead the service's group. */
  async bootstrap(): Promise<void> {
    await Promise.all(SERVERS.map((n) => this.launch(n)));
    const { owner } = this.server(1);
    if ("create" in owner) {
      await (await owner.create("neighbor")).commands.add("foreign");
      await owner.create(TENANT);
      await owner.member.transferLeadership(2);
    }
    await this.#untilReady(SERVERS);
    await this.at(1).transferLeadership(1);
  }

  /** Starts servers, and waits until they serve as voters. */
  async start(...servers: number[]): Promise<void> {
    await Promise.all(servers.map((n) => this.launch(n)));
    await this.#untilReady(servers);
  }

  /** Starts a server without waiting for the service. */
  async launch(n: number): Promise<Server> {
    const { deployment = "notes", join, limits, moved } = this.settings;
    const { newMachine = newNotes, recheck } = this.settings;
    const storage = (this.disks.get(n) ?? new MemoryStorage()).attach({
      onFlush: () => {
        if (this.fullDisks.has(n)) throw new Error("ENOSPC");
      },
    });
    this.disks.set(n, storage);
    const ofHost = {
      address: moved?.[n - 1]?.address ?? addressOf(n),
      deployment,
      log: false,
      recovery: { moved: moved !== undefined },
      storage,
      transport: this.network.transport(),
      tuning: { tickMs: 10 },
    } as const;
    const members = moved ?? [...new Set([...SERVERS, n])].map(addressOf);
    const failures: unknown[] = [];
    let member: Notes | undefined;
    const adopt = (started: Notes) => {
      member = started;
      void started.work({ fetch: () => Promise.resolve("task") });
    };
    let parts: Pick<Server, "first" | "owner" | "stop">;
    if (this.#kind === "startMember") {
      const machine = newMachine();
      const owner = await startMember({
        ...ofHost,
        join,
        limits,
        machine,
        recovery: { ...ofHost.recovery, recheck },
        members,
      });
      adopt(owner);
      parts = { owner, first: owner, stop: () => owner.stop() };
    } else {
      const host = await RaftHost.start(ofHost);
      const owner = await startCatalog(host, {
        join,
        members,
        newMachine: () => newMachine(),
        groupOptions: () => ({ limits, recovery: { recheck } }),
        onStart: ({ member, name }) => name === TENANT && adopt(member),
        onProblem: ({ cause, name }) => name === TENANT && failures.push(cause),
      });
      parts = { owner, first: owner.member, stop: () => host.stop() };
    }
    const server = {
      ...parts,
      failures,
      get member() {
        return member;
      },
    };
    this.#servers.set(n, server);
    return server;
  }

  /** Cuts the servers' power at the same instant. */
  async crash(...servers: number[]): Promise<void> {
    for (const n of servers) {
      this.disks.set(n, present(this.disks.get(n)).crash());
    }
    await Promise.allSettled(servers.map((n) => this.server(n).stop()));
  }

  /** Waits until a named group has quiesced. A single group never does. */
  async untilIdle(n: number): Promise<void> {
    await until(() =>
      this.#kind === "startMember" || this.at(n).status().quiesced
    );
  }

  isolate(n: number): void {
    const others = SERVERS.filter((other) => other !== n);
    this.network.partition([addressOf(n)], others.map(addressOf));
  }

  async stop(): Promise<void> {
    await this.crash(...this.#servers.keys());
  }

  async #untilReady(servers: readonly number[]): Promise<void> {
    for (const n of servers) {
      await until(() => {
        const status = this.server(n).member?.status();
        return status?.ready && status.conf.voters.includes(status.id);
      }, { what: `see server ${n} ready` });
    }
  }
}
