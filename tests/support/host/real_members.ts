/**
 * Members on the system clock, with real sockets or disks.
 *
 * @module
 */
import type { RaftHostOptions } from "../../../src/host/options.ts";
import { RaftHost } from "../../../src/host/raft_host.ts";
import { Journal } from "./machines.ts";
import type { TestGroup } from "./world.ts";
import { until } from "../waiting.ts";

/** A host with one member. */
export interface RealMember {
  readonly host: RaftHost;
  readonly group: TestGroup;
}

/**
 * Starts member `id` of a group. The members have the ids 1, 2, 3 and so on, in
 * the order of `addresses`. Their snapshots compact the log immediately.
 */
export async function startReal(
  id: number,
  addresses: readonly string[],
  options: Pick<RaftHostOptions, "storage" | "transport" | "tuning">,
): Promise<RealMember> {
  const host = await RaftHost.start({
    log: false,
    tuning: { tickMs: 20 },
    ...options,
    deployment: "real",
    address: addresses[id - 1] ?? "",
  });
  const group = await host.startGroup({
    group: 1,
    id,
    members: addresses.map((address, at) => ({ id: at + 1, address })),
    machine: new Journal(),
    snapshots: { trailing: 0 },
  });
  return { host, group };
}

/**
 * Stops a member as soon as the group no longer needs it to bootstrap. Then waits
 * until `writer` knows another leader, because a proposal that it forwards to the
 * stopped member has an unknown outcome.
 */
export async function stopAfterBootstrap(
  { group, host }: RealMember,
  writer: RealMember,
): Promise<void> {
  await group.ready;
  await host.stop();
  await until(() => ![null, group.id].includes(writer.group.status().leader));
}
