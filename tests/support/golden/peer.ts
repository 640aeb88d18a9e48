/** A host under test, and a peer that sends it the requests of an old release. */
import { RaftHost } from "@balsa/raft";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import { MEMBER } from "./sample.ts";

type Ask = (name: string, data?: unknown) => Promise<unknown>;

/** Runs a test, and stops both hosts afterwards. */
export async function withPeer(
  test: (host: RaftHost, ask: Ask) => Promise<void>,
): Promise<void> {
  const network = new MemoryNetwork();
  const start = (address: string) =>
    RaftHost.start({
      deployment: "golden",
      address,
      storage: new MemoryStorage(),
      transport: network.transport(),
      log: false,
    });
  const [host, peer] = await Promise.all([start("a:1"), start("b:1")]);
  const ask: Ask = (name, data) =>
    peer.request("a:1", name, data, MEMBER.limits);
  await test(host, ask).finally(() => Promise.all([host.stop(), peer.stop()]));
}
