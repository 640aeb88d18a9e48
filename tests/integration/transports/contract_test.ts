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
import * as http from "../../support/transports/http/http_peer.ts";
import { freeAddress, LONG_TIMEOUT } from "../../support/ports.ts";
import * as secrets from "../../support/transports/link/secret_peer.ts";
import * as tcp from "../../support/transports/tcp/tcp_peer.ts";

const tls = HOSTS.host;
const secret = [secrets.SECRET];

function checkContract(
  what: string,
  create: TransportSuiteOptions["create"],
  actRaw: TransportSuiteOptions["actRaw"],
): void {
  describe(what, () => {
    const cases = transportCases({
      create: (setup) => create({ ...LONG_TIMEOUT, ...setup }),
      freeAddress,
      actRaw,
    });
    for (const { name, run } of cases) it(name, run);
  });
}

checkContract("TcpTransport", (setup) => new TcpTransport(setup), tcp.actRaw);
checkContract(
  "HttpTransport",
  (setup) => new HttpTransport(setup),
  http.actRaw,
);
checkContract(
  "TcpTransport with mutual TLS and a secret",
  (setup) => new TcpTransport({ ...setup, secret, tls }),
  (peer) => secrets.actRawWithSecret(peer, tls),
);
checkContract(
  "HttpTransport with mutual TLS and a secret",
  (setup) => new HttpTransport({ ...setup, secret, tls }),
  (peer) => secrets.actRawWithSecretOverHttp(peer, tls),
);
checkContract(
  "TcpTransport with a shared secret",
  (setup) => new TcpTransport({ ...setup, secret }),
  secrets.actRawWithSecret,
);
checkContract(
  "HttpTransport with a shared secret",
  (setup) => new HttpTransport({ ...setup, secret }),
  secrets.actRawWithSecretOverHttp,
);
if ("Deno" in globalThis) {
  checkContract(
    "createTransport() with the sockets of node:net on Deno",
    (setup) => createTransport(sockets, { ...setup, insecure: true }),
    tcp.actRaw,
  );
}
