/**
 * Three processes of `service.ts`: one on Deno, one on Bun and one on Node.
 *
 * @module
 */
import { type ChildProcess, spawn } from "node:child_process";
import { join } from "node:path";
import process from "node:process";
import { assertEquals } from "@std/assert";
import { eachLine } from "../../../examples/kv/server/launcher.ts";
import { dump } from "../../../storage/tools/mod.ts";
import { bundleOf, findBun } from "../../../tools/programs.ts";
import { freePorts } from "../../support/ports.ts";
import { sendSignal } from "../../support/processes.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";
import type {
  Api,
  Attempt,
  Failure,
  Output,
  Release,
  Request,
  StartOptions,
} from "./protocol.ts";

/** The ids of the members. */
export const IDS: readonly number[] = [1, 2, 3];

const PROGRAM = bundleOf("tests/e2e/machine/service.ts");
const RUNTIMES = [[process.execPath, "run", "-A"], [findBun()], ["node"]];

/** A call has failed. The code is `ended` if the process has ended. */
export class CallError extends Error {
  readonly code: string;

  constructor({ code, message, name }: Failure) {
    super(message);
    this.name = name;
    this.code = code;
  }
}

/** Returns a handler for `catch` that passes on errors with other codes. */
export function ignoring(
  ...codes: readonly string[]
): (error: unknown) => undefined {
  return (error) => {
    if (error instanceof CallError && codes.includes(error.code)) return;
    throw error;
  };
}

/** One process. */
export class Service {
  readonly id: number;
  /** Everything but the responses, in the order in which it was sent. */
  readonly outputs: Output[] = [];
  /** Resolves to the exit code. */
  readonly ended: Promise<number | null>;
  readonly #child: ChildProcess;
  readonly #pending = new Map<number, PromiseWithResolvers<unknown>>();
  #lastId = 0;
  #end: CallError | undefined;

  constructor(
    release: Release,
    options: StartOptions,
  ) {
    this.id = options.id;
    const [runtime = "", ...flags] = RUNTIMES[(this.id - 1) % 3] ?? [];
    const args = [...flags, PROGRAM, JSON.stringify([release, options])];
    const child = this.#child = spawn(runtime, args);
    const errors: string[] = [];
    child.stdin.on("error", () => {});
    eachLine(child.stdout, (line) => this.#receive(line));
    eachLine(child.stderr, (line) => errors.push(line));
    this.ended = new Promise((resolve) =>
      child.on("close", (code) => {
        const message = [`Member ${this.id} has ended`, ...errors].join("\n");
        this.#end = new CallError({ name: "Error", code: "ended", message });
        for (const { reject } of this.#pending.values()) reject(this.#end);
        resolve(code);
      })
    );
  }

  /** True if the member has caught up with a snapshot of its leader. */
  get hasInstalledSnapshot(): boolean {
    return this.outputs.some((output) =>
      output.type === "event" && output.event.type === "snapshot" &&
      output.event.kind === "installed"
    );
  }

  call<Name extends keyof Api>(
    name: Name,
    input?: Parameters<Api[Name]>[0],
    attempt?: Attempt,
  ): Promise<Awaited<ReturnType<Api[Name]>>> {
    if (this.#end !== undefined) return Promise.reject(this.#end);
    const request: Request = { id: ++this.#lastId, name, input, attempt };
    const response = Promise.withResolvers<unknown>();
    this.#pending.set(request.id, response);
    this.#child.stdin?.write(`${JSON.stringify(request)}\n`);
    return response.promise as Promise<Awaited<ReturnType<Api[Name]>>>;
  }

  /** Waits for the calls in progress, as a load balancer does, then stops. */
  async stop(): Promise<void> {
    const calls = [...this.#pending.values()];
    await Promise.allSettled(calls.map(({ promise }) => promise));
    this.#child.stdin?.end();
    assertEquals(await this.ended, 0, this.#end?.message);
  }

  async kill(): Promise<void> {
    sendSignal(this.#child, "SIGKILL");
    await this.ended;
  }

  #receive(line: string): void {
    // A killed process can leave half a line.
    const output = parseOrNothing(line);
    if (output === undefined) return;
    if (output.type !== "result" && output.type !== "error") {
      return void this.outputs.push(output);
    }
    const response = this.#pending.get(output.id);
    this.#pending.delete(output.id);
    if (output.type === "result") response?.resolve(output.value);
    else response?.reject(new CallError(output.error));
  }
}

function parseOrNothing(line: string): Output | undefined {
  try {
    return JSON.parse(line);
  } catch {
    return undefined;
  }
}

/** The processes and data directories of a group. */
export class Cluster implements AsyncDisposable {
  /** The members that are ready and get the calls of clients, by id. */
  readonly serving: Map<number, Service> = new Map();
  readonly members: readonly string[];
  /** All processes so far. */
  readonly #started: Service[] = [];
  readonly #root = temporaryDirectory();

  constructor(ports: readonly number[]) {
    this.members = ports.map((port) => `127.0.0.1:${port}`);
  }

  /** The codes of the machine's warnings in all processes, without duplicates. */
  get warnings(): string[] {
    const codes = this.#outputs.flatMap((output) =>
      output.type === "warning" ? [output.code] : []
    );
    return [...new Set(codes)].sort();
  }

  directory(id: number): string {
    return join(this.#root, `${id}`);
  }

  member(id: number): Service {
    const service = this.serving.get(id);
    if (service === undefined) throw new Error(`Member ${id} does not serve`);
    return service;
  }

  /** Starts a process that gets no calls of clients. */
  spawn(id: number, release: Release, more?: Partial<StartOptions>): Service {
    const options = {
      id,
      members: this.members,
      directory: this.directory(id),
    };
    const service = new Service(release, { ...options, ...more });
    this.#started.push(service);
    return service;
  }

  /** Starts members, and waits until they are ready. */
  async start(
    ids: readonly number[],
    release: Release,
    more?: Partial<StartOptions>,
  ): Promise<void> {
    await Promise.all(ids.map(async (id) => {
      const service = this.spawn(id, release, more);
      await until(async () => (await service.call("status")).ready);
      this.serving.set(service.id, service);
    }));
  }

  async stop(ids: readonly number[]): Promise<void> {
    await Promise.all(ids.map((id) => this.#withdraw(id).stop()));
  }

  async kill(ids: readonly number[]): Promise<void> {
    await Promise.all(ids.map((id) => this.#withdraw(id).kill()));
  }

  /** Restarts members one after another. */
  async roll(ids: readonly number[], release: Release): Promise<void> {
    for (const id of ids) {
      await this.stop([id]);
      await this.start([id], release);
    }
  }

  leader(): Promise<Service> {
    return until(async () => {
      for (const service of this.serving.values()) {
        if ((await service.call("status")).role === "leader") return service;
      }
    });
  }

  /** Makes a member the leader. */
  async lead(id: number): Promise<void> {
    const service = this.member(id);
    await until(async () => {
      await service.call("lead").catch(ignoring("leadershipLost"));
      return (await service.call("status")).role === "leader";
    });
  }

  /**
   * Waits for a state check in which all serving members take part. Asserts that
   * their checksums are equal, and that no member has ever stopped by itself.
   */
  async assertAgreement(): Promise<void> {
    const leader = await this.leader();
    const { appliedIndex } = await leader.call("status");
    const checksums = await until(async () => {
      await leader.call("touch");
      const checks = await checksIn(this.directory(leader.id), appliedIndex);
      return checks.find((reports) => reports.size >= this.serving.size);
    }, { everyMs: 100 });
    assertEquals(new Set(checksums.values()).size, 1);
    for (const service of this.serving.values()) {
      assertEquals((await service.call("status")).stateProblem, null);
    }
    const reasons = this.#outputs.flatMap((output) =>
      output.type === "event" && output.event.type === "stopped"
        ? [output.event.reason]
        : []
    );
    assertEquals(reasons.filter(({ code }) => code !== "stopped"), []);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.#started.map((service) => service.kill()));
  }

  get #outputs(): Output[] {
    return this.#started.flatMap(({ outputs }) => outputs);
  }

  #withdraw(id: number): Service {
    const service = this.member(id);
    this.serving.delete(id);
    return service;
  }
}

/** Returns the checksums by member, for each state check after an index. */
async function checksIn(
  directory: string,
  after: number,
): Promise<Map<number, number>[]> {
  const checks = new Map<number, Map<number, number>>();
  for await (const entry of dump(directory, { group: 1, from: after + 1 })) {
    const { checksum, index, member, type } = Object(entry.control);
    if (type !== "checksum" || index <= after) continue;
    checks.set(index, new Map(checks.get(index)).set(member, checksum));
  }
  return [...checks.values()];
}

/** Starts three members of a release. */
export async function startCluster(
  release: Release,
  more?: Partial<StartOptions>,
): Promise<Cluster> {
  const cluster = new Cluster(await freePorts(IDS.length));
  try {
    await cluster.start(IDS, release, more);
    return cluster;
  } catch (error) {
    await cluster[Symbol.asyncDispose]();
    throw error;
  }
}
