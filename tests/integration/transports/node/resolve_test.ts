/**
 * Tests `resolve` of the TCP and HTTP transports with real sockets. The tests
 * choose the result of the lookup; `tests/verify/transports/dns_test.ts` uses the
 * resolver of the system.
 */
import { createServer, type Socket } from "node:net";
import { afterEach, beforeEach, describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { encodeRawFrame, FRAME_KIND } from "../../../../src/codec/wire.ts";
import { RaftError } from "../../../../src/contracts/errors.ts";
import {
  eventually,
  Host,
} from "../../../../src/testing/suites/transport_host.ts";
import { HttpTransport } from "../../../../transports/http/mod.ts";
import { LinkTransport } from "../../../../transports/link/link_transport.ts";
import { resolveLinkOptions } from "../../../../transports/link/options.ts";
import { names } from "../../../../transports/node/names.ts";
import { listenOn } from "../../../../transports/node/sockets.ts";
import {
  TcpTransport,
  type TcpTransportOptions,
} from "../../../../transports/tcp/mod.ts";
import { nodeSockets } from "../../../../transports/tcp/sockets_node.ts";
import { ManualClock } from "../../../support/host/manual_clock.ts";
import { microtasks } from "../../../support/host/world.ts";
import { CA, HOSTS, OTHER_CA } from "../../../support/certificates.ts";
import { assertMentions } from "../../../support/messages.ts";
import { freePorts, LONG_TIMEOUT } from "../../../support/ports.ts";
import { mergeOptions } from "../../../support/transports/options.ts";
import { translateAddresses } from "./address_translation.ts";

type Options = TcpTransportOptions;
type Create = (options: Options) => LinkTransport;

const SECRET = "a shared secret with 32 bytes or more";
const tcp: Create = (options) =>
  new TcpTransport({ insecure: true, ...options });
const http: Create = (options) =>
  new HttpTransport({ insecure: true, ...options });

/** The port of all hosts, which have different IP addresses. */
const port = 7_000;
/** For each address, the port of 127.0.0.1 on which its server really listens. */
const localPorts = new Map<string, number>();
/** The IP addresses of `all.invalid`. */
let ips: readonly string[] = [];
const closers: (() => Promise<unknown>)[] = [];

/** Replaces the lookup and the routing, and closes all hosts after each test. */
function useNetwork(): void {
  const { find } = names;
  let stopTranslating: () => void;
  beforeEach(async () => {
    const [closedPort = 0] = await freePorts(1);
    stopTranslating = translateAddresses((to) =>
      localPorts.get(to) ?? closedPort
    );
    names.find = (name, hints) =>
      name === "all.invalid"
        ? Promise.resolve(ips.map((address) => ({ address, family: 4 })))
        : find.call(names, name, hints);
  });
  afterEach(async () => {
    names.find = find;
    await Promise.all(closers.splice(0).map((close) => close()));
    stopTranslating();
    localPorts.clear();
  });
}

async function assignLocalPort(ip: string): Promise<number> {
  const [localPort = 0] = await freePorts(1);
  localPorts.set(`${ip}:${port}`, localPort);
  return localPort;
}

/** Starts a host that listens on `ip` and calls itself `name`. */
async function start(
  create: Create,
  ip: string,
  { deployment = "d", name = ip, ...options }: Options & {
    readonly deployment?: string;
    readonly name?: string;
  } = {},
): Promise<Host> {
  const listen = `127.0.0.1:${await assignLocalPort(ip)}`;
  const transport = create({
    ...options.tls && { insecure: true },
    listen,
    ...mergeOptions(LONG_TIMEOUT, options),
  });
  const host = new Host(transport, { deployment, address: `${name}:${port}` });
  closers.push(() => transport.close());
  await host.start();
  return host;
}

/** Starts a TCP server that calls `respond` for the first data. */
async function startHostile(
  ip: string,
  respond: (socket: Socket) => void,
): Promise<void> {
  const sockets: Socket[] = [];
  const accept = (socket: Socket) => {
    sockets.push(socket.on("error", () => {}));
    socket.once("data", () => respond(socket));
  };
  const server = createServer(accept);
  await listenOn(server, {
    host: "127.0.0.1",
    port: await assignLocalPort(ip),
  });
  closers.push(() => {
    for (const socket of sockets) socket.destroy();
    return new Promise((resolve) => server.close(resolve));
  });
}

function claim(address: unknown): (socket: Socket) => void {
  return (socket) => socket.end(encodeRawFrame(FRAME_KIND.address, [address]));
}

function resolve(
  { transport }: Host,
  ...records: string[]
): Promise<readonly string[]> {
  ips = records;
  assert(transport.resolve !== undefined);
  return transport.resolve(`all.invalid:${port}`);
}

async function assertFails(
  resolving: Promise<unknown>,
  code: string,
  ...facts: string[]
): Promise<void> {
  const error = await assertRejects(() => resolving, RaftError);
  assertEquals(error.code, code);
  assertMentions(error.message, ...facts);
}

for (const [kind, create] of Object.entries({ tcp, http })) {
  describe(`resolve() over ${kind}`, () => {
    useNetwork();

    for (const options of [{}, { secret: SECRET }]) {
      const how = "secret" in options ? "with" : "without";
      it(`returns the sorted addresses of the hosts that respond, ${how} a secret`, async () => {
        const hosts = [
          await start(create, "127.0.0.2", { ...options, name: "b.invalid" }),
          await start(create, "127.0.0.3", { ...options, name: "a.invalid" }),
          // The second IP address of a host.
          await start(create, "127.0.0.4", { ...options, name: "a.invalid" }),
          await start(create, "127.0.0.5", options),
        ];
        const all = [2, 2, 3, 4, 5, 6].map((last) => `127.0.0.${last}`);
        const expected = ["127.0.0.5", "a.invalid", "b.invalid"];
        for (const host of hosts) {
          assertEquals(
            await resolve(host, ...all),
            expected.map((name) => `${name}:${port}`),
          );
        }
        assertEquals(hosts.flatMap(({ refusals }) => refusals), []);
      });
    }

    it("closes its own connections, and leaves the message connection alone", async () => {
      // A host may have 16 connections. On a busy host, pongs can be late.
      const options = {
        secret: SECRET,
        tuning: { maxInbound: 16, keepaliveMs: 2_000 },
      };
      const a = await start(create, "127.0.0.2", options);
      const b = await start(create, "127.0.0.3", options);
      await a.connect(b);
      for (let times = 0; times < 40; times++) {
        assertEquals(await resolve(a, "127.0.0.3"), [b.address]);
      }
      await a.connect(b);
      const states = a.statesSinceConnected(b.address);
      assertEquals(states.map(({ type }) => type), ["connected"]);
      assertEquals([b.refusals, b.states(a.address)], [[], []]);
    });

    it("omits hosts that refuse the handshake, and reports why", async () => {
      const secret = SECRET;
      const host = await start(create, "127.0.0.2", { secret });
      await start(create, "127.0.0.3", { secret: `not ${secret}` });
      await start(create, "127.0.0.4", { secret, deployment: "other" });
      await start(create, "127.0.0.5");
      const others = [3, 4, 5, 6].map((last) => `127.0.0.${last}`);
      assertEquals(await resolve(host, "127.0.0.2", ...others), [host.address]);
      let leftOut = "";
      const name = `all.invalid:${port}`;
      await host.transport.resolve?.(name, (why) => leftOut = why);
      assertMentions(leftOut, `127.0.0.3:${port}: wrongSecret`);
      await assertFails(
        resolve(host, ...others, "127.0.0.7"),
        "unreachable",
        `all.invalid:${port}`,
        `127.0.0.3:${port}: wrongSecret`,
        `127.0.0.4:${port}: wrongDeployment`,
        `127.0.0.5:${port}: wrongSecret`,
        `127.0.0.6:${port}: connection refused`,
        "1 more",
      );
    });

    it("gives up on a host that stays silent", async () => {
      const host = await start(create, "127.0.0.2", {
        tuning: { dialTimeoutMs: 50 },
      });
      await startHostile("127.0.0.3", () => {});
      await assertFails(resolve(host, "127.0.0.3"), "unreachable", "timed out");
    });

    it("rejects when the transport closes", async () => {
      const host = await start(create, "127.0.0.2", {
        tuning: { dialTimeoutMs: 600_000 },
      });
      let isAsked = false;
      await startHostile("127.0.0.3", () => isAsked = true);
      const failing = assertFails(
        resolve(host, "127.0.0.2", "127.0.0.3"),
        "stopped",
      );
      await eventually("the question", () => isAsked);
      await host.transport.close();
      await failing;
      await assertFails(resolve(host, "127.0.0.2"), "stopped");
    });
  });
}

for (const [kind, create] of Object.entries({ tcp, http })) {
  describe(`resolve() over ${kind} with TLS`, () => {
    useNetwork();
    const own = { name: "localhost", tls: HOSTS.host };

    it("accepts certificates that contain the names of the hosts, but not their IP addresses", async () => {
      const a = await start(create, "127.0.0.2", own);
      const b = await start(create, "127.0.0.3", {
        name: "elsewhere.example",
        tls: HOSTS.elsewhere,
      });
      for (const host of [a, b]) {
        const found = await resolve(host, "127.0.0.2", "127.0.0.3");
        assertEquals(found, [b.address, a.address]);
      }
      assertEquals([a.refusals, b.refusals], [[], []]);
    });

    it("neither trusts nor responds to a host certified by another CA", async () => {
      const host = await start(create, "127.0.0.2", own);
      const tls = { ...HOSTS.untrusted, ca: CA + OTHER_CA };
      const stranger = await start(create, "127.0.0.3", { ...own, tls });
      await assertFails(
        resolve(host, "127.0.0.3"),
        "unreachable",
        `127.0.0.3:${port} is not trusted`,
      );
      await assertFails(resolve(stranger, "127.0.0.2"), "unreachable");
    });

    it("refuses an address that the host's certificate does not cover", async () => {
      const host = await start(create, "127.0.0.2", own);
      const liar = await start(create, "127.0.0.3", own);
      // A host checks its own certificate when it starts.
      Object.assign(liar.identity, { address: "victim.invalid:1" });
      await assertFails(
        resolve(host, "127.0.0.3"),
        "unreachable",
        "expected victim.invalid",
      );
    });
  });
}

describe("resolve() with hostile responses", () => {
  useNetwork();

  it("ignores the address of a host that fails to authenticate", async () => {
    await startHostile("127.0.0.3", claim("evil.invalid:1"));
    const open = await start(tcp, "127.0.0.4");
    assertEquals(await resolve(open, "127.0.0.3"), ["evil.invalid:1"]);
    const host = await start(tcp, "127.0.0.2", { secret: SECRET });
    await assertFails(resolve(host, "127.0.0.3"), "unreachable", "wrongSecret");
  });

  it("leaves out responses that are malformed, too large or not an address", async () => {
    const responses = [
      ...[7, "", "no port", "0.0.0.0:1", "a:0", `${"a".repeat(600)}:1`]
        .map(claim),
      (socket: Socket) => socket.write(new Uint8Array([0, 1, 0, 0, 7])),
      (socket: Socket) => socket.end(new Uint8Array([0, 0, 0, 9, 7, 0x81])),
      (socket: Socket) =>
        socket.write(encodeRawFrame(FRAME_KIND.accept, ["a:1"])),
      (socket: Socket) => socket.destroy(),
    ];
    const hostile = responses.map((_, at) => `127.0.1.${at + 1}`);
    await Promise.all(
      responses.map((respond, at) => startHostile(hostile[at] ?? "", respond)),
    );
    const host = await start(tcp, "127.0.0.2");
    assertEquals(await resolve(host, "127.0.0.2", ...hostile), [host.address]);
  });

  it("gives up on a hung DNS lookup", async () => {
    const clock = new ManualClock();
    const transport = new LinkTransport(
      nodeSockets,
      resolveLinkOptions({ listen: false }, clock),
      () => new Promise(() => {}),
    );
    const host = await start(() => transport, "127.0.0.2");
    const failing = assertFails(resolve(host), "unreachable", "timed out");
    while (clock.fireNext(60_000)) await microtasks();
    await failing;
  });

  it("queries up to 128 IP addresses, and refuses a name that has more", async () => {
    const host = await start(tcp, "127.0.0.2");
    const many = Array.from({ length: 129 }, (_, at) => `127.0.0.${at + 2}`);
    assertEquals(await resolve(host, ...many.slice(0, 128)), [host.address]);
    await assertFails(resolve(host, ...many), "unreachable", "129", "128");
  });
});
