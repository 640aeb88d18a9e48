/** Eavesdrops on sockets. `websocket/cases.ts` does the same for WebSockets. */
import { describe, it } from "node:test";
import { Host } from "../../../src/testing/suites/transport_host.ts";
import { HttpTransport } from "../../../transports/http/mod.ts";
import {
  createTransport,
  type CustomTransportOptions as Options,
} from "../../../transports/link/mod.ts";
import { TcpTransport } from "../../../transports/tcp/mod.ts";
import { nodeSockets } from "../../../transports/tcp/sockets_node.ts";
import { freeAddress, LONG_TIMEOUT } from "../../support/ports.ts";
import { SECRET } from "../../support/transports/link/secret_peer.ts";
import { Relay } from "../../support/transports/relay.ts";
import { checkTap } from "../../support/transports/tap.ts";

const TRANSPORTS = {
  "TCP": (options: Options) => new TcpTransport(options),
  "HTTP/2": (options: Options) => new HttpTransport(options),
  "custom sockets": (options: Options) => createTransport(nodeSockets, options),
};

for (const [name, create] of Object.entries(TRANSPORTS)) {
  describe(`A tap on ${name}`, () => {
    for (const isEncrypted of [true, false]) {
      it(
        isEncrypted
          ? "reads nothing with a secret"
          : "reads everything without one",
        async () => {
          const access = isEncrypted ? { secret: SECRET } : { insecure: true };
          const host = (address: string, listen = address) =>
            new Host(create({ ...LONG_TIMEOUT, ...access, listen }), {
              deployment: "d",
              address,
            });
          const relay = await Relay.open();
          relay.target = await freeAddress();
          relay.tapped = [];
          const hosts = [
            host(await freeAddress()),
            host(relay.address, relay.target),
          ] as const;
          try {
            for (const one of hosts) await one.start();
            await checkTap(hosts, relay.tapped, { isEncrypted });
          } finally {
            for (const one of hosts) await one.transport.close();
            await relay.close();
          }
        },
      );
    }
  });
}
