import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { Transport } from "../../../../src/contracts/transport.ts";
import { MemoryStorage } from "../../../../storage/memory.ts";
import { HttpTransport } from "../../../../transports/http/mod.ts";
import { TcpTransport } from "../../../../transports/tcp/mod.ts";
import { freeAddress } from "../../../support/ports.ts";
import { lines } from "../../../support/host/world.ts";
import {
  startReal,
  stopAfterBootstrap,
} from "../../../support/host/real_members.ts";
import { until } from "../../../support/waiting.ts";

const transports: Readonly<Record<string, () => Transport>> = {
  TCP: () => new TcpTransport(),
  HTTP: () => new HttpTransport(),
};

describe("a member that was offline", () => {
  for (const [name, transport] of Object.entries(transports)) {
    it(`gets a snapshot over ${name} and continues from there`, async () => {
      const addresses: string[] = [];
      for (let id = 1; id <= 3; id++) addresses.push(await freeAddress());
      const start = (id: number, storage = new MemoryStorage()) =>
        startReal(id, addresses, { storage, transport: transport() });
      const disk = new MemoryStorage();
      const first = await start(1);
      const second = await start(2);
      const hosts = [first.host, second.host];
      try {
        await stopAfterBootstrap(await start(3, disk), first);
        const written = lines("a", 40, 50_000);
        for (const line of written) await first.group.propose(line);
        await Promise.all([first.group.snapshot(), second.group.snapshot()]);
        const third = await start(3, disk);
        hosts.push(third.host);
        const state = third.group;
        await until(() => state.status().snapshotIndex > 0);
        await first.group.propose("b");
        const { snapshotIndex } = state.status();
        assert(snapshotIndex >= written.length);
        assertEquals(await state.read(null), [...written, "b"]);
        assertEquals(state.status().firstIndex, snapshotIndex + 1);
      } finally {
        await Promise.all(hosts.map((host) => host.stop()));
      }
    });
  }
});
