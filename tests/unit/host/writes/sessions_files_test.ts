import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import type {
  CommittedCommand,
  SnapshotSource,
  StateMachine,
} from "../../../../src/contracts/state_machine.ts";
import type { RaftGroup } from "../../../../src/host/raft_group.ts";
import { startCustomMember } from "../../../../src/member/start_member.ts";
import { WalStorage } from "../../../../storage/wal/mod.ts";
import { MemoryNetwork } from "../../../../transports/memory.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

type Member = RaftGroup<number, number, null, number>;

/** Adds numbers. */
class Sum implements StateMachine<number, number, null, number> {
  readonly command = { parse: Number };
  protected total = 0;

  apply(entries: readonly CommittedCommand<number>[]): number[] {
    return entries.map(({ command }) => this.total += command);
  }

  query(): number {
    return this.total;
  }

  snapshot(): SnapshotSource {
    throw new Error("No test takes a snapshot");
  }

  restore(): Promise<void> {
    throw new Error("No test restores a snapshot");
  }
}

/** A machine that stores its sum and applied index in its own file. */
class FileSum extends Sum {
  appliedIndex = 0;
  readonly #path: string;

  constructor(path: string) {
    super();
    this.#path = path;
    try {
      const stored = JSON.parse(readFileSync(path, "utf8"));
      [this.appliedIndex, this.total] = stored;
    } catch {
      // The file does not exist yet.
    }
  }

  override apply(entries: readonly CommittedCommand<number>[]): number[] {
    const results = super.apply(entries);
    this.appliedIndex = entries.at(-1)?.index ?? this.appliedIndex;
    const state = [this.appliedIndex, this.total];
    writeFileSync(this.#path, JSON.stringify(state));
    return results;
  }
}

/** Starts the member once for each function in `lives`, with the same files. */
async function inLives(
  machineIn: (directory: string) => Sum,
  lives: readonly ((member: Member) => Promise<void>)[],
): Promise<void> {
  const directory = temporaryDirectory();
  const address = "host-1:1";
  for (const live of lives) {
    const member = await startCustomMember<number, number, null, number>({
      deployment: "sessions",
      address,
      group: 1,
      id: 1,
      members: [{ id: 1, address }],
      machine: machineIn(directory),
      storage: new WalStorage({ directory: join(directory, "wal") }),
      transport: new MemoryNetwork().transport(),
      tuning: { tickMs: 10 },
    });
    try {
      await live(member);
    } finally {
      await member.stop();
    }
  }
}

describe("sessions of a member with a log in files", () => {
  it("survive a restart, and never return another command's result", () =>
    inLives(() => new Sum(), [
      async (member) => {
        const first = await member.session("till").propose(100, {
          sequence: 0,
        });
        const second = await member.session("till").propose(7);
        assertEquals([first.result, second.result], [100, 107]);
      },
      async (member) => {
        const third = await member.session("till").propose(7);
        assertEquals(third.result, 114);
        const reused = () => member.session("till").propose(8, { sequence: 0 });
        const error = await assertRejects(reused, RaftError);
        assertEquals(error.code, "sequenceReused");
        assertEquals(await member.read(null), 114);
      },
    ]));

  it("return the first result of a retried command after a restart, if the machine has its own disk", () => {
    const retry = async (member: Member) => {
      const { result } = await member.session("till").propose(7, {
        sequence: 3,
      });
      assertEquals(result, 107);
      assertEquals(await member.read(null), 107);
    };
    return inLives((directory) => new FileSum(join(directory, "sum")), [
      async (member) => {
        await member.propose(100);
        await retry(member);
      },
      retry,
      retry,
    ]);
  });
});
