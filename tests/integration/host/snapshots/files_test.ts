import { readdirSync, rmSync, statSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { RaftHost } from "../../../../src/host/raft_host.ts";
import { WalStorage } from "../../../../storage/wal/mod.ts";
import { MemoryNetwork } from "../../../../transports/memory.ts";
import { Journal } from "../../../support/host/machines.ts";
import { lines, type TestGroup } from "../../../support/host/world.ts";
import { until } from "../../../support/waiting.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

const IDS = [1, 2, 3];
/** This group compacts its log often. */
const BUSY = 1;
/**
 * This group never compacts its log. Its few entries must not prevent the
 * deletion of segments that the other group no longer needs.
 */
const QUIET = 2;
const SEGMENT_BYTES = 16 << 10;
const LINE_BYTES = 500;

interface Member {
  readonly host: RaftHost;
  readonly groups: ReadonlyMap<number, TestGroup>;
}

/** Three hosts with two groups each, in real files. */
class Trio {
  readonly #network = new MemoryNetwork({ wire: true });
  readonly #directory = temporaryDirectory();
  readonly #members = new Map<number, Member>();

  async start(id: number): Promise<void> {
    const host = await RaftHost.start({
      log: false,
      deployment: "files",
      address: `host-${id}:1`,
      storage: new WalStorage({
        directory: this.#path(id),
        segmentBytes: SEGMENT_BYTES,
      }),
      transport: this.#network.transport(),
      tuning: { tickMs: 10 },
    });
    const groups = new Map<number, TestGroup>();
    for (const group of [BUSY, QUIET]) {
      const member = await host.startGroup({
        group,
        id,
        members: IDS.map((memberId) => ({
          id: memberId,
          address: `host-${memberId}:1`,
        })),
        machine: new Journal(),
        snapshots: { trailing: 3, entries: group === BUSY ? 20 : undefined },
      });
      groups.set(group, member);
    }
    this.#members.set(id, { host, groups });
  }

  async stop(id: number): Promise<void> {
    const { host } = this.#of(id);
    this.#members.delete(id);
    await host.stop();
  }

  member(id: number, group: number): TestGroup {
    const member = this.#of(id).groups.get(group);
    assert(member !== undefined);
    return member;
  }

  /** Proposes lines in small batches. */
  async write(id: number, group: number, all: string[]): Promise<void> {
    const member = this.member(id, group);
    for (let at = 0; at < all.length; at += 10) {
      const some = all.slice(at, at + 10);
      await Promise.all(some.map((line) => member.propose(line)));
    }
  }

  /** Returns the lines that each running member has applied in a group. */
  async contents(group: number): Promise<string[][]> {
    const ids = [...this.#members.keys()].sort();
    return await Promise.all(
      ids.map((id) => this.member(id, group).read(null)),
    );
  }

  /** Returns the numbers of a member's segments and their total size. */
  segments(id: number): { readonly numbers: number[]; readonly bytes: number } {
    const names = readdirSync(this.#path(id)).filter((name) =>
      name.endsWith(".wal")
    );
    let bytes = 0;
    for (const name of names) {
      // The member may delete the file at the same time.
      const path = join(this.#path(id), name);
      bytes += statSync(path, { throwIfNoEntry: false })?.size ?? 0;
    }
    return {
      numbers: names.map((name) => parseInt(name)).sort(byValue),
      bytes,
    };
  }

  snapshotFiles(id: number, group: number): string[] {
    return readdirSync(join(this.#path(id), "snapshots", String(group)));
  }

  async remove(): Promise<void> {
    for (const id of [...this.#members.keys()]) await this.stop(id);
    rmSync(this.#directory, { recursive: true });
  }

  #of(id: number): Member {
    const member = this.#members.get(id);
    assert(member !== undefined);
    return member;
  }

  #path(id: number): string {
    return join(this.#directory, String(id));
  }
}

function byValue(a: number, b: number): number {
  return a - b;
}

describe("hosts with files", () => {
  it("take snapshots, free the space of old entries, catch up by snapshot, and restart from their snapshots", async () => {
    const trio = new Trio();
    try {
      for (const id of IDS) await trio.start(id);
      const quiet = lines("quiet", 10, LINE_BYTES);
      const busy = lines("busy", 300, LINE_BYTES);
      await trio.write(1, QUIET, quiet);
      await trio.write(1, BUSY, busy.slice(0, 20));
      await trio.stop(3);
      await trio.write(1, BUSY, busy.slice(20));
      // Both groups together need at most 33 entries: 10 of the quiet group,
      // and 3 trailing and 20 new ones of the busy group. The limit is four
      // times their size plus six segments.
      const most = 4 * 33 * (LINE_BYTES + 100) + 6 * SEGMENT_BYTES;
      for (const id of [1, 2]) {
        await until(() => {
          const { bytes, numbers } = trio.segments(id);
          return (numbers[0] ?? 0) > 1 && bytes < most;
        });
      }
      // Wait until both members have removed the entries that member 3 needs,
      // because either of them may be the leader.
      for (const id of [1, 2]) {
        const early = trio.member(id, BUSY);
        await until(() => early.status().firstIndex > 200);
      }
      await trio.start(3);
      const late = trio.member(3, BUSY);
      await until(() => late.status().appliedIndex >= 300);
      await until(() => late.status().snapshotIndex > 200);
      for (const id of IDS) {
        await trio.stop(id);
        await trio.start(id);
      }
      await trio.write(2, BUSY, ["last"]);
      assertEquals(await trio.contents(QUIET), IDS.map(() => quiet));
      assertEquals(await trio.contents(BUSY), IDS.map(() => [...busy, "last"]));
      for (const id of IDS) {
        const files = trio.snapshotFiles(id, BUSY);
        assert(files.length >= 1 && files.length <= 2, `${files}`);
        assert(trio.member(id, BUSY).status().snapshotIndex > 200);
        assertEquals(trio.member(id, QUIET).status().snapshotIndex, 0);
      }
    } finally {
      await trio.remove();
    }
  });
});
