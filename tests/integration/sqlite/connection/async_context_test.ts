import { describe, it } from "node:test";
import { openDatabase } from "@balsa/raft/sqlite";
import { Callers } from "../../../support/callers.ts";
import { alone } from "../members.ts";

describe("The asynchronous context of a database", () => {
  it("is the caller's in a transaction, and otherwise nobody's", async () => {
    using callers = new Callers();
    await using db = await callers.user.run(
      "starter",
      () =>
        openDatabase(alone({
          setup: (it) =>
            it.function("see", (name, owner) => {
              callers.see(String(name), owner ?? undefined);
              return 0;
            }),
        })),
    );
    await db.exec("CREATE TABLE t (a)");
    await callers.run([
      () => db.exec("INSERT INTO t VALUES (see('write', NULL))"),
      () => db.get("SELECT see('read', NULL)"),
      (user) =>
        db.transaction(async (tx) => {
          await tx.exec(`INSERT INTO t VALUES (see('statement', '${user}'))`);
          callers.see("transaction", user);
        }),
    ]);
    callers.check("write read statement transaction");
  });
});
