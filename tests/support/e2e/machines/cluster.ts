/**
 * Three processes of `service.ts`: one on Deno, one on Bun and one on Node.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { dump } from "../../../../src/recovery/inspect/dump.ts";
import { bundleOf } from "../../../../tools/programs.ts";
import { freePorts } from "../../ports.ts";
import { present } from "../../present.ts";
import { until } from "../../waiting.ts";
import { ProcessCluster } from "../cluster.ts";
import type { TestProcess } from "../process.ts";
import { CallError, RpcClient } from "../rpc.ts";
import { commandFor, RUNTIMES } from "../runtimes.ts";
import type {
  Api,
  Attempt,
  Output,
  Release,
  StartOptions,
} from "./protocol.ts";

export const IDS: readonly number[] = [1, 2, 3];

/** Returns a handler for `catch` that rethrows errors with other codes. */
export function ignoring(
  ...codes: readonly string[]
): (error: unknown) => undefined {
  return (error) => {
    if (error instanceof CallError && codes.includes(error.code)) return;
    throw error;
  };
}

/** The client of one process. */
export class Service extends RpcClient<Output> {
  readonly id: number;

  constructor(id: number, child: TestProcess) {
    super(child);
    this.id = id;
  }

  /** True if the member has caught up with a snapshot of its leader. */
  get hasInstalledSnapshot(): boolean {
    return this.notifications.some((output) =>
      output.type === "event" && output.event.type === "snapshot" &&
      output.event.kind === "installed"
    );
  }

  call<Name extends keyof Api>(
    name: Name,
    input?: Parameters<Api[Name]>[0],
    attempt?: Attempt,
  ): Promise<Awaited<ReturnType<Api[Name]>>> {
    const response = this.request(name, [input, attempt]);
    return response as Promise<Awaited<ReturnType<Api[Name]>>>;
  }
}

export class MachineProcessCluster extends ProcessCluster {
  /** The members that are ready and get the calls of clients, by id. */
  readonly serving: Map<number, Service> = new Map();
  /** All processes so far. */
  readonly #started: Service[] = [];

  /** The codes of the machine's warnings in all processes, without duplicates. */
  get warnings(): string[] {
    const codes = this.#outputs.flatMap((output) =>
      output.type === "warning" ? [output.code] : []
    );
    return [...new Set(codes)].sort();
  }

  member(id: number): Service {
    return present(this.#started.findLast((service) => service.id === id));
  }

  /** Starts a process that receives no client traffic. */
  spawn(id: number, release: Release, more?: Partial<StartOptions>): Service {
    const members = IDS.map((it) => this.address(it));
    const options = {
      id,
      members,
      directory: this.memberDirectory(id),
      ...more,
    };
    const child = this.launch(id, [JSON.stringify([release, options])]);
    const service = new Service(id, child);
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

  /** Drains members, as a load balancer does, and stops them. */
  async stop(ids: readonly number[]): Promise<void> {
    await Promise.all(ids.map(async (id) => {
      this.serving.delete(id);
      const { code, err } = await this.end(id, () => this.member(id).close());
      assertEquals(code, 0, err);
    }));
  }

  override kill(ids: readonly number[] = this.live): Promise<void> {
    for (const id of ids) this.serving.delete(id);
    return super.kill(ids);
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
      const checks = await checksIn(
        this.memberDirectory(leader.id),
        appliedIndex,
      );
      return checks.find((reports) => reports.size >= this.serving.size);
    }, { everyMs: 100 });
    assertEquals(new Set(checksums.values()).size, 1);
    for (const service of this.serving.values()) {
      const problems = await service.call("problems");
      assertEquals(
        problems.filter(({ code }) => code === "stateUnconfirmed"),
        [],
      );
    }
    const reasons = this.#outputs.flatMap((output) =>
      output.type === "event" && output.event.type === "stopped"
        ? [output.event.reason]
        : []
    );
    assertEquals(reasons.filter(({ code }) => code !== "stopped"), []);
  }

  get #outputs(): Output[] {
    return this.#started.flatMap(({ notifications }) => notifications);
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
): Promise<MachineProcessCluster> {
  const file = bundleOf("tests/support/e2e/machines/service.ts");
  const cluster = new MachineProcessCluster({
    programs: RUNTIMES.map((runtime) => commandFor(runtime, file)),
    ports: { raft: await freePorts(IDS.length) },
  });
  return await cluster.closeOnError(cluster.start(IDS, release, more));
}
