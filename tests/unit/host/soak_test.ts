import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { isRaftError } from "../../../src/contracts/errors.ts";
import { RaftHost } from "../../../src/host/raft_host.ts";
import { MemoryStorage } from "../../../storage/memory.ts";
import { MemoryNetwork } from "../../../transports/memory.ts";
import { Journal } from "../../support/host/machines.ts";
import type { TestGroup } from "../../support/host/world.ts";
import { sleep, until } from "../../support/waiting.ts";

const IDS = [1, 2, 3];
const GROUPS = [1, 2, 3, 4];

interface Running {
  readonly host: RaftHost;
  readonly groups: readonly TestGroup[];
  readonly machines: readonly Journal[];
}

/** Three hosts that use the runtime's clock. */
class Deployment {
  readonly #network = new MemoryNetwork({ wire: true });
  readonly #storages = new Map<number, MemoryStorage>();
  readonly running = new Map<number, Running>();
  /** True after the last fault. */
  calm = false;

  async start(id: number): Promise<void> {
    const storage = this.#storages.get(id)?.attach() ?? new MemoryStorage();
    this.#storages.set(id, storage);
    const host = await RaftHost.start({
      log: false,
      deployment: "soak",
      address: `host-${id}:1`,
      storage,
      transport: this.#network.transport(),
      tuning: { tickMs: 10 },
    });
    const machines = GROUPS.map(() => new Journal());
    const groups = await Promise.all(
      machines.map((machine, position) =>
        host.startGroup({
          group: position + 1,
          id,
          members: IDS.map((memberId) => ({
            id: memberId,
            address: `host-${memberId}:1`,
          })),
          machine,
          snapshots: { entries: 12, trailing: 0 },
        })
      ),
    );
    this.running.set(id, { host, groups, machines });
  }

  async stop(id: number): Promise<void> {
    const { host, groups } = this.of(id);
    await host.stop();
    assertEquals(
      groups.map(({ pendingCount }) => pendingCount),
      GROUPS.map(() => 0),
    );
  }

  of(id: number): Running {
    const running = this.running.get(id);
    assert(running !== undefined);
    return running;
  }

  group(id: number, group: number): TestGroup {
    const found = this.of(id).groups[group - 1];
    assert(found !== undefined);
    return found;
  }

  /** True if every member of every group has a snapshot. */
  get allHaveSnapshots(): boolean {
    return [...this.running.values()].every(({ groups }) =>
      groups.every((group) => group.status().snapshotIndex > 0)
    );
  }

  /** Disconnects two hosts. */
  cut(a: number, b: number): void {
    this.#network.partition([`host-${a}:1`], [`host-${b}:1`]);
  }

  heal(): void {
    this.#network.heal();
  }
}

/**
 * Writes lines one by one until the faults end, retrying each until it is
 * applied.
 */
async function client(
  deployment: Deployment,
  id: number,
  group: number,
): Promise<string[]> {
  const written: string[] = [];
  for (let number = 0; !deployment.calm; number++) {
    const line = `${id}/${group}/${number}`;
    for (let attempt = 0;; attempt++) {
      // After a restart the host is a new object, but client and sequence stay
      // the same.
      const session = deployment.group(id, group).session(`client-${id}`);
      try {
        await session.propose(line, { sequence: number, timeoutMs: 2_000 });
        break;
      } catch (error) {
        assert(isRaftError(error) && attempt < 1_000);
        await sleep(5);
      }
    }
    written.push(line);
  }
  return written;
}

describe("three hosts with four groups on the runtime's clock", () => {
  it("apply all session commands once and in the same order, despite restarts, disconnections and snapshots (H70, H102)", async () => {
    const deployment = new Deployment();
    await Promise.all(IDS.map((id) => deployment.start(id)));
    const clients = IDS.flatMap((id) =>
      GROUPS.map((group) => client(deployment, id, group))
    );
    const trouble = async () => {
      for (const id of IDS) {
        await sleep(30);
        await deployment.stop(id);
        await deployment.start(id);
        deployment.cut(id, id % 3 + 1);
        await sleep(150);
        deployment.heal();
      }
      // On a busy computer the members may have written little until now.
      await until(() => deployment.allHaveSnapshots);
      deployment.calm = true;
    };
    const [written] = await Promise.all([Promise.all(clients), trouble()]);
    for (const lines of written) assert(lines.length > 0);
    for (const group of GROUPS) {
      const answers: string[][] = [];
      for (const id of IDS) {
        const member = deployment.group(id, group);
        answers.push(await member.read(null));
      }
      const wanted = written.flat().filter((line) =>
        line.split("/")[1] === `${group}`
      );
      assertEquals([...answers[0] ?? []].sort(), wanted.sort());
      assertEquals(answers[1], answers[0]);
      assertEquals(answers[2], answers[0]);
    }
    for (const id of IDS) await deployment.stop(id);
  });
});
