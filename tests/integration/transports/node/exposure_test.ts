/** A host must not start with a port at which unknown peers could join. */
import { describe, it } from "node:test";
import { assert, assertRejects } from "@std/assert";
import { RaftHost } from "../../../../mod.ts";
import type { Transport } from "../../../../src/contracts/transport.ts";
import { isExposed } from "../../../../src/util/exposure.ts";
import { MemoryStorage } from "../../../../storage/memory.ts";
import { HttpTransport } from "../../../../transports/http/mod.ts";
import { TcpTransport } from "../../../../transports/tcp/mod.ts";
import { freeAddress } from "../../../support/ports.ts";

const PROTECTIONS = [{ secret: ["s".repeat(32)] }, { insecure: true }];

async function startAndStop(
  address: string,
  transport: Transport,
): Promise<void> {
  const storage = new MemoryStorage();
  const options = { deployment: "test", address, storage, transport };
  await (await RaftHost.start(options)).stop();
}

for (const Kind of [TcpTransport, HttpTransport]) {
  describe(`${Kind.name} without a secret and without TLS`, () => {
    it("listens only on a loopback address, unless `insecure` is set", async () => {
      const address = await freeAddress();
      const listen = address.replace("127.0.0.1", "0.0.0.0");
      await assertRejects(
        () => startAndStop(address, new Kind({ listen })),
        RangeError,
        `Cannot listen for other members at ${listen}`,
      );
      await startAndStop(address, new Kind());
      for (const protection of PROTECTIONS) {
        await startAndStop(address, new Kind({ listen, ...protection }));
      }
    });

    it("refuses every spelling of a public address", async () => {
      const hosts =
        "0 0.0 0x0 000.0.0.0 [::] [::0] [0:0:0:0:0:0:0:0] [::%1] [::ffff:0:0] [::ffff:0.0.0.0] [127::1] 0127.0.0.1 192.0.2.1";
      for (const host of hosts.split(" ")) {
        await assertRejects(
          async () =>
            await startAndStop(
              "127.0.0.1:1",
              new Kind({ listen: `${host}:9001` }),
            ),
          RangeError,
          host,
        );
      }
    });
  });
}

describe("isExposed()", () => {
  it("trusts a name only if it resolves to nothing but loopback addresses", async () => {
    const mixed = [{ address: "127.0.0.1" }, { address: "192.0.2.1" }];
    for (
      const lookup of [
        () => Promise.resolve(mixed),
        () => Promise.resolve([]),
        () => Promise.reject(new Error("EAI_AGAIN")),
      ]
    ) {
      assert(await isExposed("127.example:1", lookup), `${lookup}`);
    }
  });
});

describe("a mounted HttpTransport", () => {
  it("starts only with a secret or with `insecure`", async () => {
    const start = (options: object) =>
      startAndStop(
        "127.0.0.1:1",
        new HttpTransport({ mounted: true, ...options }),
      );
    await assertRejects(() => start({}), RangeError, "the option `secret`");
    for (const protection of PROTECTIONS) await start(protection);
  });
});
