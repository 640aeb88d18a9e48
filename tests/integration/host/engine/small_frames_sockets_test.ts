import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { MemoryStorage } from "../../../../storage/memory.ts";
import { TcpTransport } from "../../../../transports/tcp/mod.ts";
import { freeAddress } from "../../../support/ports.ts";
import {
  type RealMember,
  startReal,
} from "../../../support/host/real_members.ts";

/** Runs a group with three members and a small `maxFrameBytes`. */
async function withSmallFrames(
  maxFrameBytes: number,
  body: (leader: RealMember, follower: RealMember) => Promise<void>,
): Promise<void> {
  const addresses: string[] = [];
  for (let id = 1; id <= 3; id++) addresses.push(await freeAddress());
  const members = await Promise.all(
    [1, 2, 3].map((id) =>
      startReal(id, addresses, {
        storage: new MemoryStorage(),
        transport: new TcpTransport({ maxFrameBytes }),
        tuning: { tickMs: 50 },
      })
    ),
  );
  try {
    await members[0]?.group.propose("first");
    const id = members[0]?.group.status().leader;
    const leader = members.find(({ group }) => group.id === id);
    const follower = members.find(({ group }) => group.id !== id);
    assert(leader !== undefined && follower !== undefined);
    await body(leader, follower);
  } finally {
    await Promise.all(members.map(({ host }) => host.stop()));
  }
}

/** Makes `count` concurrent calls, each with a command of `bytes` bytes. */
async function write(
  { group }: RealMember,
  count: number,
  bytes: number,
): Promise<void> {
  const lines = Array.from({ length: count }, () => "x".repeat(bytes));
  await Promise.all(lines.map((line) => group.propose(line)));
  const { length } = await group.read(null);
  assertEquals(length, 1 + count);
}

describe("Concurrent writes that do not fit into one frame", () => {
  it("are committed on a follower", () =>
    withSmallFrames(
      1 << 20,
      (_leader, follower) => write(follower, 1_024, 1_024),
    ));

  it("are committed if only their headers overflow the frame", () =>
    withSmallFrames(8 << 10, (_leader, follower) => write(follower, 2_300, 5)));

  it("are committed on the leader", () =>
    withSmallFrames(8 << 10, (leader) => write(leader, 100, 1_000)));
});
