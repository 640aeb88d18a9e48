/** Tests how long results are stored, and when a member refuses to purge. */
import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { defineMachine, RaftError } from "@balsa/raft";
import { startMember } from "@balsa/raft/member";
import { KvStorage } from "@balsa/raft/storage/kv";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import * as z from "zod";
import type { Storage } from "../../../../src/contracts/storage.ts";
import type { AnyGroup } from "../../../../src/host/raft_group.ts";
import { systemClock } from "../../../../src/util/clock.ts";
import { Journal } from "../../../support/host/machines.ts";
import { withVirtualTime } from "../../../support/host/virtual_time.ts";
import { MemoryKv } from "../../../support/storage/kv/memory_kv.ts";

const MINUTE_MS = 60_000;

/** Returns its commands, and keeps none of them. */
class Echo extends Journal {
  count = 0;

  override apply(entries: readonly { command: string }[]): number[] {
    this.count += entries.length;
    return entries.map(({ command }) => command as never);
  }
}

const newEcho = defineMachine({
  state: {},
  commands: { echo: { input: z.string(), run: (_state, text) => text } },
});

/** Returns the options of a single member, and a function that skips time. */
function alone(storage: Storage = new MemoryStorage()) {
  const clock = systemClock();
  const now = clock.now.bind(clock);
  let skipped = 0;
  clock.now = () => now() + skipped;
  const transport = new MemoryNetwork().transport();
  const own = { id: 1, members: ["a:1"], log: false } as const;
  return {
    options: { ...own, clock, storage, transport },
    skip: (ms: number) => void (skipped += ms),
  };
}

async function backUp(member: AnyGroup): Promise<Buffer> {
  const backup = await member.backup();
  const chunks: Uint8Array[] = [];
  for await (const chunk of backup.chunks()) chunks.push(chunk.slice());
  return Buffer.concat(chunks);
}

async function refusal(call: Promise<unknown>): Promise<string> {
  return (await assertRejects(() => call, RaftError)).code;
}

describe("The stored result", () => {
  it("of a call without a key expires after ten minutes, even in an idle group", () =>
    withVirtualTime(async () => {
      const { options, skip } = alone();
      await using member = await startMember({
        ...options,
        machine: newEcho(),
      });
      await member.commands.echo("unkeyed");
      await member.commands.echo("with a key", { idempotencyKey: "k" });
      skip(8 * MINUTE_MS);
      await member.commands.echo("younger");
      assert((await backUp(member)).includes("unkeyed"));
      skip(3 * MINUTE_MS);
      const backup = await backUp(member);
      assertEquals(
        ["unkeyed", "with a key", "younger"].map((it) => backup.includes(it)),
        [false, true, true],
      );
    }));

  it("of a command with its caller's sequence stays until a purge, and the command never runs twice", () =>
    withVirtualTime(async () => {
      const { options, skip } = alone();
      const machine = new Echo();
      await using member = await startMember({ ...options, machine });
      const send = async (): Promise<unknown[]> => {
        const plain = member.session("plain").propose("own", { sequence: 1 });
        const anchored = member.session("anchored")
          .propose("own", { sequence: 1, afterIndex: 0 });
        return (await Promise.allSettled([plain, anchored])).map((it) =>
          it.status === "fulfilled" ? it.value.result : it.reason.code
        );
      };
      await member.session().propose("automatic");
      await send();
      skip(400 * 24 * 60 * MINUTE_MS);
      assert(!(await backUp(member)).includes("automatic"));
      assertEquals(await send(), ["own", "own"]);
      await member.purge();
      assertEquals(await send(), ["sessionExpired", "sessionExpired"]);
      assertEquals(machine.count, 3);
    }));
});

describe("A purge is refused", () => {
  const withoutPurge = <T extends object>(target: T) =>
    Object.assign(target, { purge: undefined });
  const open = async () => withoutPurge(await new MemoryKv().open());
  const cases = {
    "by a storage without the method": () =>
      [withoutPurge(new MemoryStorage()), new Journal()] as const,
    "by a key-value store without the method": () =>
      [new KvStorage({ open }), new Journal()] as const,
    "for a machine with its own disk": () =>
      [
        new MemoryStorage(),
        Object.assign(new Journal(), { appliedIndex: 0 }),
      ] as const,
  };
  for (const [name, make] of Object.entries(cases)) {
    it(name, () =>
      withVirtualTime(async () => {
        const [storage, machine] = make();
        const { options } = alone(storage);
        await using member = await startMember({ ...options, machine });
        await member.ready;
        assertEquals(await refusal(member.purge()), "unsupported");
        await member.barrier();
      }));
  }
});
