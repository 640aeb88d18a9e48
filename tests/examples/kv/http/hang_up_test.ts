import { assert, assertMatch } from "@std/assert";
import { after, before, describe, it } from "node:test";
import {
  type HttpServer,
  listen,
} from "../../../../contrib/etcd/http/listen.ts";
import { CA, HOSTS } from "../../../support/certificates.ts";
import {
  exchange,
  RawClient,
  type RawTarget,
} from "../../../support/raw_client.ts";
import { Trio } from "../support/trio.ts";

for (const isTls of [false, true]) {
  describe(`A client that waits for a lock, ${isTls ? "with" : "without"} TLS`, () => {
    let trio: Trio;
    let server: HttpServer & RawTarget;
    before(async () => {
      trio = await Trio.start({ timeoutMs: 10_000, realIo: true });
      const [member] = trio.members;
      assert(member !== undefined);
      server = {
        ...await listen({ host: "127.0.0.1", port: 0 }, member.app.fetch, {
          tls: isTls ? () => HOSTS.host : undefined,
        }),
        ca: isTls ? CA : undefined,
      };
    });
    after(async () => {
      await server.close(0);
      await trio.stop();
    });

    /** Returns the bytes of a request to take a lock. */
    function request(name: string, owner: string): string {
      const body = JSON.stringify({ owner, ttlMs: 10_000, waitMs: 30_000 });
      return `POST /locks/${name} HTTP/1.1\r\nHost: localhost\r\n` +
        `Content-Length: ${body.length}\r\n\r\n${body}`;
    }

    /** Waits until this number of clients wait for a lock. */
    async function waiting(name: string, count: number): Promise<void> {
      for (;;) {
        const answer = await trio.members[0]?.group.read({
          type: "lock",
          name,
        });
        assert(answer?.type === "lock");
        if (answer.holder?.waiting === count) return;
      }
    }

    const ways: Record<string, (client: RawClient) => unknown> = {
      "closes its connection": (client) => client.end(),
      "closes the sending side of its connection": (client) => client.finish(),
    };
    for (const [way, hangUp] of Object.entries(ways)) {
      it(`leaves the queue when it ${way}`, async () => {
        const name = way.replaceAll(" ", "-");
        const held = await exchange(server, request(name, "a"));
        assertMatch(held, /^HTTP\/1.1 200 /);
        const client = new RawClient(server).send(request(name, "b"));
        await waiting(name, 1);
        await hangUp(client);
        await waiting(name, 0);
        await client.end();
      });
    }
  });
}
