import { assertEquals, assertRejects, assertThrows } from "@std/assert";
import { describe, it } from "node:test";
import { ExitError } from "../../../src/cli/exit.ts";
import { Servers } from "../../../src/cli/servers.ts";
import { fetchWithCa } from "../../../src/http/fetch_with_ca.ts";
import { HOSTS } from "../../support/certificates.ts";
import { withServer } from "../../support/cli/run.ts";

describe("CLI requests", () => {
  it("need brackets around an IPv6 address, and say so", () => {
    for (const endpoints of ["::1:80", "::1:80/admin", "http://::1:80/admin"]) {
      assertThrows(() => new Servers({ endpoints }), ExitError, "in brackets");
    }
  });

  const { ca, cert, key } = HOSTS.host;
  for (const tls of [{ ca }, { cert, key }]) {
    it(`never use plain HTTP with ${Object.keys(tls)[0]}`, async () => {
      let requests = 0;
      await withServer(
        (_, response) => response.end(`${++requests}`),
        async (address) => {
          const connect = (endpoints: string) =>
            new Servers({ endpoints, tls: () => tls });
          const url = `http://${address}`;
          await assertRejects(() => connect(address).call("/"), ExitError);
          assertEquals(connect(address).endpoints, [`https://${address}`]);
          assertThrows(
            () => connect(`${address},${url}`),
            ExitError,
            "https://",
          );
          await assertRejects(
            () => fetchWithCa(url, tls),
            RangeError,
            "https:",
          );
        },
      );
      assertEquals(requests, 0);
    });
  }

  it("carry a token over plain HTTP to a public address only if asked to", async () => {
    const sent: string[] = [];
    const original = globalThis.fetch;
    globalThis.fetch = (url) => {
      sent.push(`${url}`);
      return Promise.resolve(new Response());
    };
    const token = () => "token-of-operators";
    try {
      const internal = [
        "localhost",
        "10.0.0.1",
        "100.64.0.1",
        "[::1]",
        "[fd00::1]",
      ];
      for (const host of internal) {
        await new Servers({ endpoints: `${host}:1`, token }).call("/");
      }
      for (const host of ["192.0.2.1", "[2001:db8::1]"]) {
        const servers = new Servers({ endpoints: `[::1]:1,${host}:1`, token });
        await assertRejects(() => servers.call("/"), ExitError, "https://");
        await assertRejects(
          () => servers.resolveAddress("/", { mayBeDown: true }),
          ExitError,
        );
        await new Servers({ endpoints: `${host}:1` }).call("/");
        await new Servers({ endpoints: `http://${host}:1`, token }).call("/");
      }
      assertEquals(sent.length, internal.length + 4);
    } finally {
      globalThis.fetch = original;
    }
  });

  it("use TLS for HOST:PORT if another endpoint does", () => {
    const { endpoints } = new Servers({ endpoints: "https://a:1,b:1" });
    assertEquals(endpoints, ["https://a:1", "https://b:1"]);
  });

  it("follow no redirects, which could lead to plain HTTP", async () => {
    const tokens: unknown[] = [];
    await withServer(({ headers }, response) => {
      tokens.push(headers.authorization);
      response.end();
    }, (target) =>
      withServer((_, response) => {
        response.writeHead(307, { location: `http://${target}` }).end();
      }, async (endpoints) => {
        const servers = new Servers({ endpoints, token: () => "the-token" });
        await (await servers.call("/")).text();
        const url = `http://${endpoints}`;
        await (await fetchWithCa(url)).text();
      }));
    assertEquals(tokens, []);
  });

  it("skip a member whose connection breaks during the probe", async () => {
    await withServer(
      (request, response) => {
        response.writeHead(200, { "content-length": 100 });
        response.write("{", () => request.socket.end());
      },
      (broken) =>
        withServer((_, response) => response.end("served"), async (healthy) => {
          const servers = new Servers({ endpoints: `${broken},${healthy}` });
          assertEquals(await (await servers.call("/")).text(), "served");
        }),
    );
  });

  for (const method of ["POST", "DELETE"]) {
    it(`send a ${method} only once if its connection breaks`, async () => {
      let changes = 0;
      await withServer((request, response) => {
        const isLost = request.method === method && ++changes === 1;
        if (isLost) request.socket.destroy();
        else response.end("{}");
      }, async (endpoint) => {
        // The runtimes repeat a request only if its connection was used before.
        // With several endpoints, a request for `/readyz` comes first.
        const servers = new Servers({ endpoints: `${endpoint},${endpoint}` });
        const send = () => servers.call("/groups", { method });
        await assertRejects(send, ExitError, "Cannot reach");
      });
      assertEquals(changes, 1);
    });
  }
});
