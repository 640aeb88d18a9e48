/**
 * Finds hosts through the resolver of the system, and fails if a result is wrong.
 * Runs in the sandbox of `dns_test.ts`, where this process is the name server.
 *
 * @module
 */
import { deepStrictEqual, rejects } from "node:assert";
import { createSocket } from "node:dgram";
import { writeFileSync } from "node:fs";
import { Host } from "../../../src/testing/suites/transport_host.ts";
import { HttpTransport } from "../../../transports/http/mod.ts";
import { TcpTransport } from "../../../transports/tcp/mod.ts";
import { HOSTS } from "../../support/certificates.ts";
import { LONG_TIMEOUT } from "../../support/ports.ts";

const TYPES = { 4: 1, 16: 28 } as const;
const v4 = (last: number) => [127, 0, 0, last];
const v6 = (last: number) => [0xfd, 0xaa, ...Array(13).fill(0), last];

/** The IP addresses of each name, as bytes. `null` makes the server fail. */
const records = new Map<string, readonly number[][] | null>();

/** Responds to a DNS query. The records claim to be valid for an hour. */
function respond(query: Uint8Array): Uint8Array {
  const labels: string[] = [];
  let end = 12;
  for (let length; (length = query[end++] ?? 0) > 0; end += length) {
    labels.push(String.fromCharCode(...query.subarray(end, end + length)));
  }
  const ips = records.get(labels.join(".").toLowerCase());
  const type = query[end + 1] ?? 0;
  const answers = (ips ?? [])
    .filter(({ length }) => Reflect.get(TYPES, length) === type)
    .map((ip) => [0xc0, 12, 0, type, 0, 1, 0, 0, 14, 16, 0, ip.length, ...ip]);
  const code = ips === undefined ? 3 : ips === null ? 2 : 0;
  return new Uint8Array([
    ...query.subarray(0, 2),
    ...[0x81, 0x80 | code, 0, 1, 0, answers.length, 0, 0, 0, 0],
    ...query.subarray(12, end + 4),
    ...answers.flat(),
  ]);
}

const server = createSocket("udp4");
server.on("message", (query, { address, port }) => {
  server.send(respond(query), port, address);
});
await new Promise<void>((resolve) => server.bind(53, "127.0.0.1", resolve));

const secret = "a shared secret with 32 bytes or more";
for (const Transport of [TcpTransport, HttpTransport]) {
  const hosts: Host[] = [];
  const start = async (
    address: string,
    options: ConstructorParameters<typeof Transport>[0] & object,
  ) => {
    const transport = new Transport({ ...LONG_TIMEOUT, ...options });
    const host = new Host(transport, { deployment: "d", address });
    hosts.push(host);
    await host.start();
    return transport;
  };

  // Kubernetes: a search domain, and records that change.
  const pods = [0, 1].map((at) => `queue-${at}.queue.ns.svc:7000`);
  const [first = "", second = ""] = pods;
  const pod = await start(first, { secret, listen: "127.0.0.2:7000" });
  await start(second, { secret, listen: "127.0.0.3:7000" });
  records.clear();
  await rejects(pod.resolve("queue:7000"), {
    code: "unreachable",
    message: /queue:7000.*NXDOMAIN/,
  });
  for (const lasts of [[2], [3, 2], [3]]) {
    records.set("queue.ns.svc.test", lasts.map(v4));
    const expected = pods.filter((_, at) => lasts.includes(at + 2));
    deepStrictEqual(await pod.resolve("queue:7000"), expected);
  }
  records.set("broken.test", null);
  await rejects(pod.resolve("broken.test.:7000"), {
    code: "unreachable",
    message: /lookup failed/,
  });

  // A hosts file, and an IP address as the name.
  for (const [last, address] of [[2, first], [3, second]] as const) {
    writeFileSync("/etc/hosts", `127.0.0.${last} alias\n127.0.0.9 alias\n`);
    deepStrictEqual(await pod.resolve("alias:7000"), [address]);
    deepStrictEqual(await pod.resolve(`127.0.0.${last}:7000`), [address]);
  }

  // Fly: only IPv6, and IP addresses as the addresses of the hosts.
  const machines = ["[fdaa::2]:7001", "[fdaa::3]:7001"];
  for (const address of machines) await start(address, { secret });
  records.set("app.internal", [v6(3), v6(2)]);
  deepStrictEqual(await pod.resolve("app.internal:7001"), machines);

  // A host with both kinds of IP address, whose certificate contains neither.
  const address = "elsewhere.example:7002";
  const both = await start(address, {
    secret,
    tls: HOSTS.elsewhere,
    listen: "[::]:7002",
  });
  for (const ips of [[v4(2)], [v6(2)], [v4(2), v6(2)]]) {
    records.set("both.test", ips);
    deepStrictEqual(await both.resolve("both.test:7002"), [address]);
  }

  await Promise.all(hosts.map(({ transport }) => transport.close()));
  deepStrictEqual(hosts.flatMap(({ refusals }) => refusals), []);
}
server.close();
