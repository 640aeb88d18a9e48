import { connect, createServer, type Server, type Socket } from "node:net";
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { MemoryStorage } from "../../../../storage/memory.ts";
import { parseAddress } from "../../../../transports/link/channel.ts";
import { TcpTransport } from "../../../../transports/tcp/mod.ts";
import { freeAddress } from "../../../support/ports.ts";
import { until } from "../../../support/waiting.ts";
import {
  type RealMember,
  startReal,
} from "../../../support/host/real_members.ts";

/**
 * The network in front of one host. It can drop all data from and to another
 * host without closing any connection.
 */
class Filter {
  readonly #server: Server;
  readonly #sockets = new Set<Socket>();
  /** Address of the host whose data is dropped. */
  blocked: string | undefined;

  private constructor(target: string) {
    this.#server = createServer((near) => {
      const far = connect({ ...parseAddress(target) });
      // The first data of a connection contains the sender's address.
      let hello = "";
      const pass = (to: Socket) => (bytes: Uint8Array) => {
        if (hello === "") hello = new TextDecoder().decode(bytes);
        const { blocked } = this;
        if (blocked === undefined || !hello.includes(blocked)) to.write(bytes);
      };
      for (const [one, other] of [[near, far], [far, near]] as const) {
        this.#sockets.add(one);
        one.on("data", pass(other));
        one.on("error", () => {});
        one.on("close", () => {
          this.#sockets.delete(one);
          other.destroy();
        });
      }
    });
  }

  static async open(address: string, target: string): Promise<Filter> {
    const filter = new Filter(target);
    await new Promise<void>((resolve) => {
      filter.#server.listen({ ...parseAddress(address) }, () => resolve());
    });
    return filter;
  }

  close(): Promise<void> {
    return new Promise((resolve) => {
      this.#server.close(() => resolve());
      for (const socket of this.#sockets) socket.destroy();
    });
  }
}

interface Member extends RealMember {
  readonly address: string;
  readonly filter: Filter;
}

async function start(
  id: number,
  addresses: readonly string[],
): Promise<Member> {
  const address = addresses[id - 1] ?? "";
  const listen = await freeAddress();
  const filter = await Filter.open(address, listen);
  const member = await startReal(id, addresses, {
    storage: new MemoryStorage(),
    // The filter reads the hello.
    transport: new TcpTransport({ insecure: true, listen }),
    tuning: { tickMs: 50 },
  });
  return { ...member, address, filter };
}

describe("A member whose packets to the leader are dropped", () => {
  it("is unready until the link recovers, and does not disrupt the leader", async () => {
    const addresses = [];
    for (let id = 1; id <= 3; id++) addresses.push(await freeAddress());
    const members: Member[] = [];
    for (let id = 1; id <= 3; id++) members.push(await start(id, addresses));
    try {
      await members[0]?.group.propose("a");
      const { leader: leaderId, term } = members[0]?.group.status() ?? {};
      const leader = members.find(({ group }) => group.id === leaderId);
      const follower = members.find(({ group }) => group.id !== leaderId);
      assert(leader !== undefined && follower !== undefined);
      await follower.group.propose("b");
      leader.filter.blocked = follower.address;
      follower.filter.blocked = leader.address;
      await until(() => !follower.group.status().ready);
      await leader.group.propose("c");
      await until(() =>
        follower.group.explain().reasons.join().includes("cannot connect")
      );
      leader.filter.blocked = follower.filter.blocked = undefined;
      await until(() => follower.group.status().ready);
      await follower.group.propose("d");
      assertEquals(await follower.group.read(null), ["a", "b", "c", "d"]);
      assertEquals(leader.group.status().role, "leader");
      assertEquals(leader.group.status().term, term);
    } finally {
      await Promise.all(members.map(({ host }) => host.stop()));
      await Promise.all(members.map(({ filter }) => filter.close()));
    }
  });
});
