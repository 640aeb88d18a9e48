/**
 * Tests mutual TLS of the TCP transport and the HTTP transport. Hosts without a
 * valid certificate are refused with a reason. Other connections are not
 * affected (H130, H131).
 */
import { Buffer } from "node:buffer";
import { X509Certificate } from "node:crypto";
import { describe, it } from "node:test";
import { connect, type ConnectionOptions, createServer } from "node:tls";
import { assert, assertEquals, assertRejects, assertThrows } from "@std/assert";
import {
  eventually,
  Host,
} from "../../../../src/testing/suites/transport_host.ts";
import { HttpTransport } from "../../../../transports/http/mod.ts";
import type { InternalLinkOptions } from "../../../../transports/link/options.ts";
import { checkTlsCredentials } from "../../../../transports/node/credentials.ts";
import {
  TcpTransport,
  TlsCredentialsError,
} from "../../../../transports/tcp/mod.ts";
import { SIGNED_WITH } from "../../../support/algorithms.ts";
import {
  CA,
  EXPIRED_CA,
  EXPIRED_INTERMEDIATE,
  HOSTS,
  INTERMEDIATE,
  OTHER_CA,
} from "../../../support/certificates.ts";
import { freeAddress, LONG_TIMEOUT } from "../../../support/ports.ts";
import type {
  TcpTransportOptions,
  TlsCredentials,
} from "../../../../transports/tcp/mod.ts";
import { parseAddress } from "../../../../transports/link/channel.ts";
import { listenOn } from "../../../../transports/node/sockets.ts";
import { RawSocket } from "../../../support/raw_sockets.ts";
import { shakeHands } from "../../../support/transports/handshake.ts";
import { mergeOptions } from "../../../support/transports/options.ts";

/** Options that both transports have. */
type Options = TcpTransportOptions & InternalLinkOptions;

/** A host that trusts its own authority, which the others do not know. */
const UNTRUSTED = { ...HOSTS.untrusted, ca: CA + OTHER_CA };

/** Creates hosts that use one of the transports. */
class Network {
  readonly #Transport: typeof TcpTransport | typeof HttpTransport;

  constructor(Transport: typeof TcpTransport | typeof HttpTransport) {
    this.#Transport = Transport;
  }

  /** Starts a host. */
  async host(options: Options, name?: string): Promise<Host> {
    const address = await freeAddress();
    const timing = {
      tuning: { ...LONG_TIMEOUT.tuning, minBackoffMs: 5, maxBackoffMs: 10 },
    };
    const host = new Host(
      new this.#Transport({
        insecure: true,
        ...mergeOptions(timing, options),
      }),
      {
        deployment: "d",
        address: name === undefined
          ? address
          : address.replace("127.0.0.1", name),
        clientAddress: undefined,
      },
    );
    await host.start();
    return host;
  }

  /**
   * Connects a correct host with a target and runs `body`. Then checks that
   * this connection is still open, and that the target has received messages
   * from the expected number of hosts.
   */
  async withTarget(
    { senders = 1, ...options }: Options & { senders?: number },
    body: (target: Host) => Promise<void>,
  ): Promise<void> {
    const target = await this.host({ tls: HOSTS.host, ...options });
    // On a busy host, responses to pings can be late.
    const good = await this.host({
      tls: HOSTS.host,
      tuning: { keepaliveMs: 2_000 },
      // This keeps it on one connection, because the tests count them.
      idleMs: 600_000,
    });
    try {
      await good.connect(target);
      await body(target);
      await good.connect(target);
      const states = good.statesSinceConnected(target.address);
      assertEquals(states.map(({ type }) => type), ["connected"]);
      const addresses = target.received.map(({ address }) => address);
      assertEquals(new Set(addresses).size, senders);
    } finally {
      await Promise.all([target.transport.close(), good.transport.close()]);
    }
  }

  /** Dials `target` and returns the first reported state. */
  async dial(target: Pick<Host, "address">, options: Options): Promise<string> {
    const dialler = await this.host(options);
    await eventually("a report", () => {
      dialler.transport.send(target.address, []);
      return dialler.states(target.address).length > 0;
    });
    await dialler.transport.close();
    const [state] = dialler.states(target.address);
    return state === undefined || state.type === "connected"
      ? "connected"
      : `${state.type}: ${state.reason}`;
  }
}

/** Waits until `host` has reported a refusal whose text contains all parts. */
async function refusal(host: Host, parts: readonly string[]): Promise<void> {
  await eventually(
    `a refusal with ${parts.join(" and ")}`,
    () =>
      host.refusals.some(({ code, reason }) =>
        parts.every((part) => `${code}: ${reason}`.includes(part))
      ),
  );
}

function assertIncludes(text: string, parts: readonly string[]): void {
  for (const part of parts) {
    assert(text.includes(part), `"${text}" does not contain "${part}"`);
  }
}

/** Returns the name in the certificate of the host at `address`. */
function certificateAt(address: string): Promise<string | undefined> {
  return new Promise((resolve, reject) => {
    const options = { ...HOSTS.host, ...parseAddress(address) };
    const socket = connect(options, () => {
      const { subject } = socket.getPeerCertificate();
      socket.destroy();
      resolve(String(subject.CN));
    });
    socket.on("error", reject);
  });
}

/**
 * Connects twice. The second connection resumes the TLS session of the first
 * one. On Deno, only `fetch` can do this.
 */
async function resumeSession(
  address: string,
  { cert, key, ca }: TlsCredentials,
): Promise<void> {
  if ("Deno" in globalThis) {
    const options = { cert, key, caCerts: [ca], poolMaxIdlePerHost: 0 };
    const client = Deno.createHttpClient(options);
    for (let times = 0; times < 2; times++) {
      await fetch(`https://${address}`, { client })
        .then((response) => response.body?.cancel(), () => {});
    }
    return client.close();
  }
  const at = parseAddress(address);
  const options = { cert, key, ca, ALPNProtocols: ["h2"], ...at };
  const session = await new Promise<Uint8Array>((resolve, reject) => {
    const socket = connect(options);
    socket.on("error", reject);
    socket.once("session", (session) => {
      socket.destroy();
      resolve(session);
    });
    // Bun reads the session only together with other data. The response to this
    // malformed frame is enough.
    socket.write(new Uint8Array(5));
  });
  await new Promise<void>((resolve) => {
    const socket = connect({ ...options, session: Buffer.from(session) });
    socket.on("error", () => {});
    socket.on("close", resolve);
    socket.resume();
  });
}

/** Credentials that peers refuse, and a part of the reason. */
const REFUSED: readonly (readonly [TlsCredentials, string])[] = [
  [HOSTS.untrusted, "no trusted authority has signed"],
  [HOSTS.forged, "no trusted authority has signed"],
  [{ ...HOSTS.host, ca: OTHER_CA }, "no trusted authority has signed"],
  [
    { ...HOSTS.chained, cert: HOSTS.chained.cert.replace(INTERMEDIATE, "") },
    'its issuer is "CN=Balsa tests: intermediate"',
  ],
  [{ ...HOSTS.host, ca: EXPIRED_CA }, '"CN=Balsa tests" is valid only from'],
  [HOSTS.expired, "the certificate is valid only from"],
  [HOSTS.elsewhere, "expected 127.0.0.1"],
  [HOSTS.serverOnly, "does not include clientAuth"],
];

for (const Transport of [TcpTransport, HttpTransport]) {
  const network = new Network(Transport);

  describe(`${Transport.name} with mutual TLS`, () => {
    it("refuses a host without a trusted certificate for its address, and both sides report the reason", () =>
      network.withTarget({}, async (target) => {
        const cases: readonly [tls: Options["tls"], words: string[]][] = [
          [UNTRUSTED, ["wrongCertificate", "is not trusted"]],
          [undefined, ["malformedFrame", "this host expects TLS"]],
        ];
        for (const [tls, words] of cases) {
          const state = await network.dial(target, { tls });
          assertIncludes(state, ["handshakeRefused", ...words]);
          await refusal(target, words);
        }
      }));

    it("reports the address of a refused peer, and the reason", () =>
      network.withTarget({}, async (target) => {
        const remotes: string[] = [];
        const report = target.refused.bind(target);
        target.refused = (remote, code, reason) => {
          remotes.push(remote);
          report(remote, code, reason);
        };
        const old = { ...HOSTS.host, maxVersion: "TLSv1.2" } as const;
        const cases: readonly [ConnectionOptions, string][] = [
          [{ ca: CA, ALPNProtocols: ["h2"] }, "has no certificate"],
          [
            { ...HOSTS.expired, ALPNProtocols: ["h2"] },
            "until Jan  1 00:00:00 2021",
          ],
          [old, "the TLS handshake failed"],
        ];
        for (const [tls, words] of cases) {
          const socket = await RawSocket.open(target.address, tls)
            .catch(() => undefined);
          await refusal(target, [words]);
          await socket?.closed();
        }
        for (const remote of remotes) {
          assert(/^127\.0\.0\.1:[1-9]\d*$/.test(remote), remote);
        }
      }));

    it("refuses a resumed TLS session without a trusted certificate, although some runtimes do not check it again", () =>
      network.withTarget({}, async (target) => {
        await resumeSession(target.address, { ...HOSTS.untrusted, ca: CA });
        await eventually("two refusals", () => target.refusals.length === 2);
        const codes = target.refusals.map(({ code }) => code);
        assertEquals(codes, ["wrongCertificate", "wrongCertificate"]);
      }));

    it("does not let a certificate that it has dialled vouch for a resumed session", async () => {
      const host = await network.host({ tls: HOSTS.host });
      const address = await freeAddress();
      const server = createServer(HOSTS.serverOnly, (socket) => {
        socket.on("error", () => {}).once("data", () => socket.destroy());
      });
      await listenOn(server, parseAddress(address));
      await eventually("a report", () => {
        host.transport.send(address, []);
        return host.states(address).length > 0;
      });
      await resumeSession(host.address, HOSTS.serverOnly);
      await eventually("two refusals", () => host.refusals.length === 2);
      const codes = host.refusals.map(({ code }) => code);
      assertEquals(codes, ["wrongCertificate", "wrongCertificate"]);
      await host.transport.close();
      server.close();
    });

    it("does not connect to a host without TLS", async () => {
      const plain = await network.host({});
      const state = await network.dial(plain, { tls: HOSTS.host });
      assertIncludes(state, [
        "handshakeRefused: ",
        "does not use TLS",
      ]);
      await plain.transport.close();
    });

    it("reports a host whose process is not running", async () => {
      const dialler = await network.host({ tls: HOSTS.host });
      const address = await freeAddress();
      await eventually("a report", () => {
        dialler.transport.send(address, []);
        return dialler.states(address).length > 0;
      });
      const [state] = dialler.states(address);
      assert(state?.type === "unreachable" && state.refused);
      await dialler.transport.close();
    });

    it("accepts host names, and certificates issued by intermediate CAs", async () => {
      const a = await network.host({ tls: HOSTS.chained }, "localhost");
      const b = await network.host({ tls: HOSTS.host }, "localhost");
      await a.connect(b);
      await b.connect(a);
      await Promise.all([a.transport.close(), b.transport.close()]);
    });

    it("trusts an intermediate authority without trusting its root", async () => {
      const tls = { ...HOSTS.chained, ca: INTERMEDIATE };
      const [a, b] = [await network.host({ tls }), await network.host({ tls })];
      await a.connect(b);
      const state = await network.dial(b, { tls: HOSTS.host });
      assertIncludes(state, ["handshakeRefused", "is not trusted"]);
      await Promise.all([a.transport.close(), b.transport.close()]);
    });

    it("ignores expired copies of CA certificates in `cert` and `ca`", async () => {
      const { cert, key } = HOSTS.chained;
      const tls = {
        cert: cert.replace(INTERMEDIATE, EXPIRED_INTERMEDIATE + INTERMEDIATE),
        key,
        ca: EXPIRED_INTERMEDIATE + EXPIRED_CA + OTHER_CA + CA,
      };
      const [a, b] = [await network.host({ tls }), await network.host({ tls })];
      await a.connect(b);
      await Promise.all([a.transport.close(), b.transport.close()]);
    });

    it("accepts certificates without a newline between them", async () => {
      const join = (pem: string) =>
        pem.replaceAll("-----\n-----BEGIN", "----------BEGIN");
      const { cert, key } = HOSTS.chained;
      const ca = join(OTHER_CA + CA);
      const a = await network.host({ tls: { cert: join(cert), key, ca } });
      const b = await network.host({ tls: HOSTS.host });
      await a.connect(b);
      await b.connect(a);
      await Promise.all([a.transport.close(), b.transport.close()]);
    });

    it("uses new credentials for new connections, without closing existing ones", async () => {
      let tls = HOSTS.host;
      const options = { tls: () => tls, senders: 2 };
      await network.withTarget(options, async (target) => {
        assertEquals(await certificateAt(target.address), "host");
        tls = { ...HOSTS.renewed, ca: CA + OTHER_CA };
        assertEquals(await certificateAt(target.address), "renewed");

        const dialler = await network.host({ tls: UNTRUSTED });
        await dialler.connect(target);
        await dialler.transport.close();
      });
    });

    it("closes the connections of peers whose authority was removed from `ca`", async () => {
      let ca = CA + OTHER_CA;
      const options = { tuning: { keepaliveMs: 20, maxMissedPings: 10 } };
      const tls = () => ({ ...HOSTS.host, ca });
      const host = await network.host({ ...options, tls });
      const [old, current] = await Promise.all([
        network.host({ tls: UNTRUSTED }),
        network.host({ tls: HOSTS.host }),
      ]);
      for (const peer of [old, current]) {
        await peer.connect(host);
        await host.connect(peer);
      }
      ca = CA;
      const isRefusal = (from: Host, to: Host) =>
        from.states(to.address).some(({ type }) => type === "handshakeRefused");
      await eventually("both connections with the old peer are closed", () => {
        old.transport.send(host.address, []);
        host.transport.send(old.address, []);
        return isRefusal(old, host) && isRefusal(host, old);
      });
      await current.connect(host);
      await host.connect(current);
      const hosts = [host, old, current];
      await Promise.all(hosts.map(({ transport }) => transport.close()));
    });

    it("does not start with credentials that its peers would refuse", async () => {
      for (const [tls, words] of REFUSED) {
        await assertRejects(
          () => network.host({ tls }),
          TlsCredentialsError,
          words,
        );
      }
    });

    it("keeps its old credentials and reports an error if peers would refuse the new ones", async () => {
      let read = () => HOSTS.host;
      const host = await network.host({ tls: () => read() });
      const peer = await network.host({ tls: HOSTS.host });
      const cases: readonly (readonly [() => TlsCredentials, string])[] = [
        ...REFUSED.map(([tls, words]) => [() => tls, words] as const),
        [() => ({ ...HOSTS.host, key: HOSTS.renewed.key }), "private key"],
        [() => assert(false, "no such file") as never, "no such file"],
      ];
      for (const [next, words] of cases) {
        read = next;
        assertEquals(
          await network.dial(host, { tls: HOSTS.host }),
          "connected",
        );
        await shakeHands(host, peer);
        await refusal(host, ["ownCredentials", "keeps its old", words]);
        assertIncludes(`${host.transport.credentials?.problem}`, [words]);
      }
      read = () => HOSTS.renewed;
      assertEquals(await certificateAt(host.address), "renewed");
      assertEquals(host.transport.credentials?.problem, null);
      await Promise.all([host.transport.close(), peer.transport.close()]);
    });

    it("reports invalid new credentials while idle, yet still stops trusting a removed CA", async () => {
      let tls = { ...HOSTS.host, ca: CA + OTHER_CA };
      const options = { tuning: { keepaliveMs: 20, maxMissedPings: 10 } };
      const host = await network.host({ ...options, tls: () => tls });
      tls = { ...HOSTS.expired, ca: CA };
      await refusal(host, ["ownCredentials", "until Jan  1 00:00:00 2021"]);
      assertEquals(await certificateAt(host.address), "host");
      const codes = () => host.transport.problems?.().map(({ code }) => code);
      assertEquals(codes(), ["certificateRefused"]);
      const { now } = Date;
      Date.now = () =>
        (host.transport.credentials?.expiresAt ?? 0) - 86_400_000;
      const nearEnd = codes();
      Date.now = now;
      assertEquals(nearEnd, ["certificateRefused", "certificateExpiring"]);
      const state = await network.dial(host, { tls: UNTRUSTED });
      assertIncludes(state, ["handshakeRefused", "is not trusted"]);
      await host.transport.close();
    });

    it("connects at every step of a CA rotation", async () => {
      const own = [HOSTS.host, HOSTS.host];
      const hosts = await Promise.all(
        own.map((first, at) => network.host({ tls: () => own[at] ?? first })),
      );
      const steps = [
        { ...HOSTS.host, ca: CA + OTHER_CA },
        UNTRUSTED,
        { ...HOSTS.untrusted, ca: OTHER_CA },
      ];
      for (const tls of steps) {
        for (const [at, host] of hosts.entries()) {
          own[at] = tls;
          const other = hosts[1 - at] ?? host;
          await shakeHands(host, other);
          assertEquals(host.transport.credentials?.problem, null);
        }
      }
      await Promise.all(hosts.map(({ transport }) => transport.close()));
    });

    it("limits the number and the duration of TLS handshakes", () =>
      network.withTarget(
        { tuning: { maxHalfOpen: 3, handshakeTimeoutMs: 2_000 } },
        async (target) => {
          const sockets: RawSocket[] = [];
          for (let i = 0; i < 8; i++) {
            const socket = await RawSocket.open(target.address);
            // The start of a TLS handshake that does not continue.
            if (i % 2 === 0) socket.write(new Uint8Array([0x16, 3, 1, 0]));
            sockets.push(socket);
          }
          for (const socket of sockets) await socket.closed();
          await eventually("all reports", () => target.refusals.length === 8);
          const codes = target.refusals.map(({ code }) => code);
          assertEquals(codes.slice(0, 5), Array(5).fill("tooManyConnections"));
          assertEquals(codes.slice(5), Array(3).fill("handshakeTimeout"));
        },
      ));

    it("drops a random TLS handshake if there are too many", () =>
      network.withTarget(
        { tuning: { maxHalfOpen: 2 }, random: () => 0.9 },
        async (target) => {
          const sockets: RawSocket[] = [];
          for (let i = 0; i < 3; i++) {
            sockets.push(await RawSocket.open(target.address));
          }
          await sockets[1]?.closed();
          await eventually("a report", () => target.refusals.length > 0);
          const codes = target.refusals.map(({ code }) => code);
          assertEquals(codes, ["tooManyConnections"]);
          for (const socket of sockets) await socket.destroy();
        },
      ));

    it("rejects credentials that cannot be used", () => {
      const { cert, key, ca } = HOSTS.host;
      for (
        const tls of [
          { cert, key: HOSTS.renewed.key, ca },
          { cert, key, ca: "" },
          { cert, key, ca: ca + OTHER_CA.replace("MII", "---") },
          { cert: "", key, ca },
          { cert, key: cert, ca },
        ]
      ) {
        assertThrows(
          () => new Transport({ tls }),
          RangeError,
          "Cannot use the TLS credentials",
        );
      }
    });
  });
}

describe("HttpTransport with mutual TLS", () => {
  it("accepts no connections through `fetch`, which cannot check certificates", async () => {
    const tls = HOSTS.host;
    assertThrows(() => new HttpTransport({ tls, mounted: true }), RangeError);
    const transport = new HttpTransport({ insecure: true, tls });
    const host = new Host(transport, {
      deployment: "d",
      address: await freeAddress(),
    });
    await host.start();
    const request = new Request("http://localhost/balsa/v1/frames", {
      method: "POST",
      body: "hello",
    });
    assertEquals((await transport.fetch(request)).status, 503);
    await transport.close();
  });
});

describe("Signature algorithms of certificates", () => {
  const network = new Network(TcpTransport);
  const problemsOf = async (tls: TlsCredentials) =>
    (await checkTlsCredentials(tls, { hosts: ["127.0.0.1"] }))
      .problems.map(({ message }) => message).join();

  for (const name of ["pss", "p521", "p521WithSha256"] as const) {
    const tls = SIGNED_WITH[name];

    it(`connects hosts whose authority signs with ${name}`, async () => {
      const target = await network.host({ tls });
      try {
        assertEquals(await network.dial(target, { tls }), "connected");
      } finally {
        await target.transport.close();
      }
    });

    it(`refuses a tampered certificate signed with ${name}`, async () => {
      const der = Buffer.from(new X509Certificate(tls.cert).raw);
      der.write("x", der.indexOf("localhost"));
      const lines = der.toString("base64").match(/.{1,64}/g)?.join("\n");
      const cert = tls.cert.replace(/\n[^-]+/, `\n${lines}\n`);
      const problems = await problemsOf({ ...tls, cert });
      assertIncludes(problems, ["a TLS handshake with the certificate fails"]);
    });
  }

  it("reports an algorithm that the runtime does not support", async () => {
    const problems = await problemsOf(SIGNED_WITH.pssWithLongSalt);
    const isNode = !("Deno" in globalThis || "Bun" in globalThis);
    if (isNode) assertEquals(problems, "");
    else {
      assertIncludes(problems, [
        "a TLS handshake with the certificate fails",
      ]);
    }
  });
});
