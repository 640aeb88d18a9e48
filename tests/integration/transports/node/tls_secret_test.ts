/** Tests hosts that use mutual TLS and a shared secret together (H130). */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import {
  eventually,
  Host,
} from "../../../../src/testing/suites/transport_host.ts";
import { HttpTransport } from "../../../../transports/http/mod.ts";
import { TcpTransport } from "../../../../transports/tcp/mod.ts";
import { CA, HOSTS, OTHER_CA } from "../../../support/certificates.ts";
import { freeAddress } from "../../../support/ports.ts";
import { SECRET } from "../../../support/transports/link/secret_peer.ts";

for (const Transport of [TcpTransport, HttpTransport]) {
  describe(`${Transport.name} with mutual TLS and a shared secret`, () => {
    async function host(
      name: "host" | "untrusted",
      secret: string = SECRET,
    ): Promise<Host> {
      const tls = { ...HOSTS[name], ca: name === "host" ? CA : CA + OTHER_CA };
      const transport = new Transport({ tls, secret: [secret] });
      const address = await freeAddress();
      const made = new Host(transport, { deployment: "d", address });
      await made.start();
      return made;
    }

    it("refuses a host if either its certificate or its secret is wrong", async () => {
      const target = await host("host");
      const good = await host("host");
      await good.connect(target);
      const unknownPeers = [
        [await host("untrusted"), "wrongCertificate"],
        [await host("host", SECRET.toUpperCase()), "wrongSecret"],
      ] as const;
      for (const [untrusted, expected] of unknownPeers) {
        const count = target.refusals.length;
        untrusted.transport.send(target.address, []);
        await eventually("a refusal", () => target.refusals.length > count);
        assertEquals(target.refusals[count]?.code, expected);
        await untrusted.transport.close();
      }
      const addresses = target.received.map(({ address }) => address);
      assertEquals(new Set(addresses), new Set([good.address]));
      await Promise.all([good.transport.close(), target.transport.close()]);
    });
  });
}
