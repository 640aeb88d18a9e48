import { once } from "node:events";
import { existsSync, mkdirSync } from "node:fs";
import { createServer } from "node:http";
import { createServer as createHttp2Server } from "node:http2";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertRejects,
  assertStringIncludes,
} from "@std/assert";
import { KvMachine } from "@balsa/raft/machines/kv";
import { startMember } from "@balsa/raft/member";
import { HttpTransport } from "@balsa/raft/transports/http";
import { TcpTransport } from "@balsa/raft/transports/tcp";
import { MemoryStorage } from "../../../storage/memory.ts";
import { RecordingLogger } from "../../support/logger.ts";
import { freeAddress } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const secret = "s".repeat(32);

async function alone(directory = temporaryDirectory()) {
  const address = await freeAddress();
  const machine = new KvMachine();
  const log = new RecordingLogger();
  return { address, members: [address], directory, secret, machine, log };
}

describe("A member", () => {
  it("refuses a directory with a slip, and creates nothing", async () => {
    const directory = join(temporaryDirectory(), "data\r");
    const options = await alone(directory);
    const error = await assertRejects(() => startMember(options), RangeError);
    assertStringIncludes(error.message, "carriage return");
    assert(!error.message.includes("earlier starts"));
    assert(!existsSync(directory));
  });

  it("says where a refused directory has data", async () => {
    const directory = join(temporaryDirectory(), "data\r");
    mkdirSync(directory);
    const options = await alone(directory);
    await assertRejects(
      () => startMember(options),
      RangeError,
      `The data of earlier starts is in ${JSON.stringify(directory)}`,
    );
  });

  it("cleans its addresses, and logs only the path of a new log", async () => {
    const options = await alone();
    const { address, directory, log } = options;
    for (let start = 0; start < 2; start++) {
      await using member = await startMember({
        ...options,
        address: `${address}\r`,
        members: ` ${address},\r`.split(","),
        machine: new KvMachine(),
      });
      await member.ready;
    }
    assertEquals(
      log.lines.filter((line) => line.endsWith(`new log in ${directory}`))
        .length,
      1,
    );
  });

  it("refuses a slip in the name of a new cluster, but not of one that it joins", async () => {
    const options = { ...await alone(), deployment: "shop\r" };
    await assertRejects(() => startMember(options), RangeError, "carriage");
    const joining = {
      ...options,
      id: 2,
      members: undefined,
      machine: new KvMachine(),
    };
    await (await startMember({ ...joining, join: true })).stop();
  });

  for (const Transport of [TcpTransport, HttpTransport]) {
    for (const version of [1, 2]) {
      it(`names an HTTP/${version} port in members, with ${Transport.name}`, async () => {
        const refuse = (
          _: unknown,
          response: { statusCode: number; end(): unknown },
        ) => {
          response.statusCode = 404;
          response.end();
        };
        const server = version === 1
          ? createServer(refuse)
          : createHttp2Server(refuse);
        await once(server.listen(0, "127.0.0.1"), "listening");
        const { port } = server.address() as AddressInfo;
        const address = await freeAddress();
        const named = new AbortController();
        const warn = (line: string) => {
          if (line.includes("not its HTTP port")) {
            named.abort(new Error("named"));
          }
        };
        await assertRejects(() =>
          startMember({
            address,
            members: [address, `127.0.0.1:${port}`],
            storage: new MemoryStorage(),
            transport: new Transport({ secret }),
            machine: new KvMachine(),
            log: { warn, info: warn, error: warn },
            signal: named.signal,
          }).finally(() => server.close())
        );
        assert(named.signal.aborted);
      });
    }
  }
});
