/** What the admin app and its clients read must not depend on how it is split. */
import { stat } from "node:fs/promises";
import { join } from "node:path";
import { describe, it } from "node:test";
import { assert, assertEquals, assertGreater } from "@std/assert";
import { adminApp } from "@balsa/raft/admin";
import { startMember } from "@balsa/raft/member";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import { fetchBackup, verifyBackup } from "@balsa/raft/recovery";
import { Hono } from "hono";
import { TOKEN } from "../../../support/admin/cluster.ts";
import {
  drawSize,
  MAX_VALUE_BYTES,
  multibyteText,
} from "../../../support/checked_values.ts";
import { scaled } from "../../../support/effort.ts";
import { FragmentingRelay } from "../../../support/fragmenting_relay.ts";
import { serveNatively } from "../../../support/native_server.ts";
import { freeAddress } from "../../../support/ports.ts";
import { Random } from "../../../support/random.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import { newTexts } from "../../../support/texts_machine.ts";
import { framed, FRAMINGS, sendCutShort } from "../../../support/uploads.ts";

const headers = { authorization: `Bearer ${TOKEN}` };

function start(listen: string) {
  return startMember({
    id: 1,
    address: "host-1:1",
    members: ["host-1:1"],
    storage: new MemoryStorage(),
    transport: new MemoryNetwork().transport(),
    machine: newTexts(),
    // Shortens the wait for the first election.
    tuning: { tickMs: 10 },
    log: false,
    admin: { listen, token: TOKEN },
  });
}

for (const isMounted of [true, false]) {
  /** Runs `use` with a new member and the address of the relay to its app. */
  const withRelay = async (
    use: (
      address: string,
      member: Awaited<ReturnType<typeof start>>,
    ) => Promise<void>,
  ) => {
    const [own, mounted] = [await freeAddress(), await freeAddress()];
    const member = await start(own);
    const app = new Hono().route("/", adminApp(member.host, { token: TOKEN }));
    const close = await serveNatively(mounted, app);
    const target = isMounted ? mounted : own;
    const relay = await FragmentingRelay.open(target, { seed: 1 });
    try {
      await use(relay.address, member);
    } finally {
      await relay.close();
      await member.stop();
      await close();
    }
  };

  const name = isMounted ? "A mounted admin app" : "The port of startMember()";
  describe(`${name} behind a fragmenting relay`, () => {
    for (const framing of FRAMINGS) {
      it(`reads whole bodies with ${framing}`, () =>
        withRelay(async (address, member) => {
          const post = async (path: string, body: string) => {
            const init = { method: "POST", headers, ...framed(framing, body) };
            const response = await fetch(`http://${address}${path}`, init);
            return [response.status, await response.json()];
          };
          const random = new Random(1);
          const sizes = [
            ...Array.from(
              { length: scaled(150) },
              () => drawSize(random, 70_000),
            ),
            ...[0, MAX_VALUE_BYTES - 1_000],
          ];
          for (const [at, size] of sizes.entries()) {
            const input = multibyteText(size);
            const call = JSON.stringify({ name: "add", input });
            assertEquals(await post("/data/call", call), [200, {
              kind: "command",
              result: at + 1,
            }]);
            const stored = await member.queries.last();
            assert(stored === input, `the input of ${size} bytes differs`);
            // Taken for an empty body, this request would mean "any member".
            const [, { error }] = await post("/leader", '{"to":9}');
            assertEquals(error.code, "unknownMember");
          }
        }));

      it(`does not act on a body with ${framing} that is cut short`, () =>
        withRelay(async (address, member) => {
          const head = ["POST /data/call", `authorization: Bearer ${TOKEN}`];
          for (const size of [10, 20_000]) {
            // The part that arrives is valid JSON.
            const call = { name: "add", input: multibyteText(size) };
            await sendCutShort(address, framing, head, JSON.stringify(call));
          }
          assertEquals(await member.commands.add("whole"), 1);
        }));
    }

    it("sends a backup that fetchBackup() stores intact", () =>
      withRelay(async (address, member) => {
        await member.commands.add(multibyteText(500_000));
        const file = join(temporaryDirectory(), "backup");
        const url = `http://${address}/backup`;
        const { digest } = await fetchBackup({ url, headers, file });
        assertEquals((await verifyBackup(file)).digest, digest);
        assertGreater((await stat(file)).size, 500_000);
      }));
  });
}
