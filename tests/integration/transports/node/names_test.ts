/** Tests that slow name servers do not prevent connections. */
import { describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { Host } from "../../../../src/testing/suites/transport_host.ts";
import { sampleSnapshot } from "../../../../src/testing/suites/transport_samples.ts";
import { HttpTransport } from "../../../../transports/http/mod.ts";
import {
  type Lookup,
  Names,
  names,
} from "../../../../transports/node/names.ts";
import { TcpTransport } from "../../../../transports/tcp/mod.ts";
import { ManualClock } from "../../../support/host/manual_clock.ts";
import { HOSTS } from "../../../support/certificates.ts";
import { freeAddress, LONG_TIMEOUT } from "../../../support/ports.ts";

describe("Names", () => {
  const found = [{ address: "10.0.0.1", family: 4 }];

  interface Running {
    readonly resolve: (found: Awaited<ReturnType<Lookup>>) => void;
    readonly reject: (error: Error) => void;
  }

  /**
   * Creates a `Names` object whose lookups end only when the test settles them.
   */
  function slowNames() {
    const lookups: Running[] = [];
    const clock = new ManualClock();
    const lookup: Lookup = () =>
      new Promise((resolve, reject) => lookups.push({ resolve, reject }));
    return { clock, lookups, names: new Names(lookup, () => clock.now()) };
  }

  it("runs only one lookup of a name at a time and reuses the result for one second", async () => {
    const { clock, lookups, names } = slowNames();
    const first = names.find("a");
    clock.skip(5_000);
    const second = names.find("a");
    assertEquals(lookups.length, 1);
    lookups[0]?.resolve(found);
    assertEquals([await first, await second], [found, found]);
    clock.skip(999);
    assertEquals(await names.find("a"), found);
    assertEquals(lookups.length, 1);
    clock.skip(1);
    names.find("a");
    names.find("b");
    assertEquals(lookups.length, 3);
  });

  it("bypasses a cached result on request, but shares a lookup in progress", async () => {
    const { lookups, names } = slowNames();
    const running = [names.findAgain("a"), names.findAgain("a")];
    assertEquals(lookups.length, 1);
    lookups[0]?.resolve(found);
    await Promise.all(running);
    names.findAgain("a");
    assertEquals(lookups.length, 2);
  });

  it("retries a lookup that failed", async () => {
    const { lookups, names } = slowNames();
    const first = names.find("a");
    lookups[0]?.reject(new Error("no such name"));
    await assertRejects(() => first, Error, "no such name");
    const second = names.find("a");
    lookups[1]?.resolve(found);
    assertEquals(await second, found);
  });
});

describe("A connection to a host name", () => {
  const { transfer } = sampleSnapshot();
  const address = { address: "127.0.0.1", family: 4 };

  /** Sends a snapshot to a host whose name is known only to `names`. */
  async function send(
    create: (listen: string) => TcpTransport | HttpTransport,
  ): Promise<number> {
    const [own, listen] = [await freeAddress(), await freeAddress()];
    const name = listen.replace("127.0.0.1", "member.invalid");
    const from = new Host(create(own), { deployment: "d", address: own });
    const to = new Host(create(listen), { deployment: "d", address: name });
    const { find } = names;
    names.find = () => Promise.resolve([address]);
    try {
      await Promise.all([from.start(), to.start()]);
      await from.sendSnapshot(to, transfer);
      return to.snapshots.length;
    } finally {
      names.find = find;
      await Promise.all([from.transport.close(), to.transport.close()]);
    }
  }

  it("uses the shared lookup over TCP and HTTP", async () => {
    assertEquals(
      await send((listen) => new TcpTransport({ ...LONG_TIMEOUT, listen })),
      1,
    );
    assertEquals(
      await send((listen) => new HttpTransport({ ...LONG_TIMEOUT, listen })),
      1,
    );
  });

  it("uses the shared lookup over TLS and still checks the name in the certificate", async () => {
    const tls = HOSTS.host;
    await assertRejects(
      () =>
        send((listen) =>
          new TcpTransport({ ...LONG_TIMEOUT, insecure: true, listen, tls })
        ),
      Error,
      "expected member.invalid",
    );
  });
});
