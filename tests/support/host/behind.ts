/**
 * A follower that needs a snapshot, because its leader has compacted the log.
 *
 * @module
 */
import { assert } from "@std/assert";
import type { SnapshotTransfer } from "../../../src/contracts/transport.ts";
import type { FakeTransfer } from "./fake_bulk.ts";
import { Journal } from "./machines.ts";
import type { MemoryDisk, SnapshotEvent } from "./memory_disk.ts";
import {
  lines,
  NOTHING_TRAILS,
  type TestGroup,
  type World,
  write,
} from "./world.ts";
import { isolate } from "./outcomes.ts";

/** A journal that can delay its restore. */
export class DelayedJournal extends Journal {
  onRestore: () => Promise<void> = () => Promise.resolve();

  override async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    await this.onRestore();
    await super.restore(chunks);
  }
}

/** A leader and a follower that is behind. */
export interface Scene {
  readonly leader: TestGroup;
  readonly follower: TestGroup;
  readonly members: readonly TestGroup[];
  readonly written: string[];
}

/**
 * Returns a leader and an isolated follower that needs entries which the
 * leader's log no longer has.
 */
export async function behind(
  world: World,
  machines: readonly DelayedJournal[] = [1, 2, 3].map(() =>
    new DelayedJournal()
  ),
): Promise<Scene> {
  const { leader, follower, members } = await world.ledGroup({
    ...NOTHING_TRAILS,
    machines,
  });
  await write(world, leader, ["first"]);
  await world.leader(members);
  isolate(world, follower);
  const written = lines("a", 20, 20_000);
  await write(world, leader, written);
  await world.value(leader.snapshot());
  return { leader, follower, members, written: ["first", ...written] };
}

/** Creates a transfer of the leader's newest snapshot to the follower. */
export async function createTransfer(
  world: World,
  { leader, follower }: Scene,
  changes: Partial<SnapshotTransfer> = {},
): Promise<SnapshotTransfer> {
  const reader = await world.disk(leader.id).storage().snapshotReader(1);
  assert(reader !== undefined);
  return {
    group: 1,
    from: leader.id,
    to: follower.id,
    term: leader.status().term,
    meta: reader.meta,
    token: reader.token,
    chunks: (fromOffset) => reader.chunks(fromOffset),
    ...changes,
  };
}

/** Sends a snapshot to the follower as if its sender had the address `from`. */
export function inject(
  world: World,
  { leader, follower }: Scene,
  transfer: SnapshotTransfer,
  from: string = world.place(leader.id).address,
): Promise<void> {
  const { address } = world.place(follower.id);
  return world.network.injectSnapshot(from, address, transfer);
}

/** Waits until a follower has applied everything that the leader has. */
export async function caughtUp(
  world: World,
  leader: TestGroup,
  follower: TestGroup,
): Promise<void> {
  await world.until("the follower has caught up", () => {
    const { appliedIndex, ready } = follower.status();
    return ready && appliedIndex === leader.status().appliedIndex;
  });
}

/** Waits until there are snapshot transfers, and returns them. */
export async function transfers(world: World): Promise<FakeTransfer[]> {
  const { bulk } = world.network;
  await world.until(
    "a snapshot is being sent",
    () => bulk.transfers.length > 0,
  );
  return bulk.transfers;
}

/** Blocks all writes of the disk as soon as `event` happens. */
export function holdAt(disk: MemoryDisk, event: SnapshotEvent): void {
  disk.onSnapshot = (it) => {
    if (it === event && !disk.snapshotEvents.includes("abort")) {
      disk.hold = true;
    }
  };
}

/** Returns the index of the stored snapshot of a crashed follower. */
export async function storedIndex(
  world: World,
  follower: TestGroup,
): Promise<number | undefined> {
  return (await world.disk(follower.id).stored())?.snapshot.index;
}
