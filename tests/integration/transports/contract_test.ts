/**
 * Tests that the network transports fulfil the transport contract with every
 * kind of socket and security.
 */
import { describe, it } from "node:test";
import {
  transportCases,
  type TransportSuiteOptions,
} from "../../../src/testing/mod.ts";
import { HttpTransport } from "../../../transports/http/mod.ts";
import { createTransport } from "../../../transports/link/mod.ts";
import { TcpTransport } from "../../../transports/tcp/mod.ts";
import { nodeSockets as sockets } from "../../../transports/tcp/sockets_node.ts";
import { HOSTS } from "../../support/certificates.ts";
import { freeAddress, LONG_TIMEOUT } from "../../support/ports.ts";
import { SECRET } from "../../support/transports/link/secret_peer.ts";

const tls = HOSTS.host;
const secret = [SECRET];

function checkContract(
  what: string,
  create: TransportSuiteOptions["create"],
): void {
  describe(what, () => {
    const cases = transportCases({
      create: (setup) => create({ ...LONG_TIMEOUT, ...setup }),
      freeAddress,
    });
    for (const { name, run } of cases) it(name, run);
  });
}

checkContract(
  "TcpTransport",
  (setup) => new TcpTransport({ ...setup, insecure: true }),
);
checkContract(
  "HttpTransport",
  (setup) => new HttpTransport({ ...setup, insecure: true }),
);
checkContract(
  "TcpTransport with mutual TLS and a secret",
  (setup) => new TcpTransport({ ...setup, secret, tls }),
);
checkContract(
  "HttpTransport with mutual TLS and a secret",
  (setup) => new HttpTransport({ ...setup, secret, tls }),
);
checkContract(
  "TcpTransport with a shared secret",
  (setup) => new TcpTransport({ ...setup, secret }),
);
checkContract(
  "HttpTransport with a shared secret",
  (setup) => new HttpTransport({ ...setup, secret }),
);
if ("Deno" in globalThis) {
  checkContract(
    "createTransport() with the sockets of node:net on Deno",
    (setup) => createTransport(sockets, { ...setup, insecure: true }),
  );
}
