import { Buffer } from "node:buffer";
import { readdirSync } from "node:fs";
import { join } from "node:path";
import { DatabaseSync } from "node:sqlite";
import { it } from "node:test";
import { assertArrayIncludes, assertEquals } from "@std/assert";
import { useDurableObjectKv } from "@balsa/raft/storage/kv";
import { encodeCbor } from "../../../src/codec/cbor.ts";
import { APPS } from "../../support/golden/apps/frozen.ts";
import { CRASHES, describeCrashes } from "../../support/golden/crashes.ts";
import { withPeer } from "../../support/golden/peer.ts";
import { RECOVERIES } from "../../support/golden/recoveries.ts";
import { describeSample, RELEASES } from "../../support/golden/sample.ts";
import { SAMPLES } from "../../support/golden/samples.ts";
import {
  DATABASE,
  SQLITE_SAMPLES,
} from "../../support/golden/sqlite_samples.ts";

SQLITE_SAMPLES.forEach(describeSample);
describeCrashes("sqlite");

it("has a sample for every folder of golden files", () => {
  const names = [...SAMPLES, ...SQLITE_SAMPLES].map(({ name }) => name);
  for (const version of readdirSync(RELEASES)) {
    assertArrayIncludes(
      [...names, APPS, CRASHES, RECOVERIES],
      readdirSync(join(RELEASES, version)),
    );
  }
});

it("reads a Durable Object's rows from their 0.1.0 location", async () => {
  using db = new DatabaseSync(":memory:");
  db.exec(`
    CREATE TABLE balsa_rows (k BLOB PRIMARY KEY, v BLOB NOT NULL) WITHOUT ROWID;
    INSERT INTO balsa_rows VALUES (x'01', x'02')`);
  const engine = await useDurableObjectKv({
    sql: {
      exec: (query, ...values) => ({
        toArray: () => db.prepare(query).all(...values),
      }),
    },
    transactionSync: (action) => action(),
    sync: () => Promise.resolve(),
  });
  assertEquals(await engine.get(Uint8Array.of(1)), Uint8Array.of(2));
});

it("runs statements forwarded by a 0.1.0 follower", () =>
  withPeer(async (host, ask) => {
    const send = (request: unknown) =>
      ask("sqlite-1", Buffer.from(encodeCbor(request)).toString("base64"));
    const program = await DATABASE.start(host);
    await program.write(1);
    const calls = [[["UPDATE t SET body = ?", ["abc"], {}]]];
    assertEquals(await send({ member: 2, id: 1, after: 0, calls }), 3);
    assertEquals(await program.read(), [
      [{ round: 1, length: 3 }],
      { integrity_check: "ok" },
    ]);
    assertEquals(await send({ member: 2, turnMs: 1 }), 3);
  }));
