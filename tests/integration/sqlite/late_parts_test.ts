/**
 * A round that was displaced between its parts still has the current base, so
 * the machine would accept a copy. Only the writer's session keeps it refused.
 */
import { assert, assertEquals } from "@std/assert";
import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import type { SqliteGroup } from "../../../src/sqlite/coordinator.ts";
import { present } from "../../support/present.ts";
import { until } from "../../support/waiting.ts";
import { assertValues, openThree } from "./members.ts";

describe("Late duplicates of a write that lost a conflict", () => {
  for (
    const [when, options] of Object.entries({
      "remembers": {},
      "has dropped": { sessions: { maxResultsPerClient: 1 } },
    })
  ) {
    it(`are still rejected if the session ${when} their results`, async () => {
      const limits = { maxEntryBytes: 16 << 10, timeoutMs: 60_000 };
      await using three = await openThree({ limits, ...options });
      const { follower, leader, transports } = three;
      await follower.exec("CREATE TABLE t (run, filler)");
      const group = leader.group as SqliteGroup;
      const rival = { member: 9, round: 7, base: 1, position: 0, patches: [] };
      let displaced: Promise<unknown> | undefined;
      const copies: (() => void)[] = [];
      const transport = present(transports[follower.group.id - 1]);
      const send = transport.send.bind(transport);
      transport.send = (to, envelopes) => {
        const held = structuredClone(envelopes);
        for (const { message, ...envelope } of held) {
          if (message.type !== "propose") continue;
          // Without its request id, the leader cannot recognize the copy.
          const copy = { ...message, requestId: 0 };
          copies.push(() => send(to, [{ ...envelope, message: copy }]));
          const isLast = Buffer.concat(message.commands).includes("blockCount");
          if (isLast) displaced ??= group.propose(rival);
        }
        if (displaced === undefined) return send(to, held);
        displaced.then(() => send(to, held));
        return true;
      };
      const deliverCopies = async () => {
        transport.send = send;
        const index = group.status().commitIndex + copies.length;
        for (const deliver of copies) deliver();
        await until(() => group.status().commitIndex >= index);
      };
      let runCount = 0;
      const { rows } = await follower.transaction(async (tx) => {
        if (++runCount === 2) await deliverCopies();
        const sql = "INSERT INTO t VALUES (?, randomblob(9000)) RETURNING run";
        return tx.run(sql, [runCount]);
      });
      assert(copies.length > 1);
      await deliverCopies();
      for (const db of three.all) {
        await assertValues(db, [2], "SELECT run FROM t");
      }
      assertEquals(rows, [{ run: 2 }]);
    });
  }
});
