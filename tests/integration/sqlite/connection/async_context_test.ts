import { describe, it } from "node:test";
import { openDatabase } from "@balsa/raft/sqlite";
import { Thread } from "../../../../src/sqlite/thread.ts";
import { Callers } from "../../../support/callers.ts";
import { alone } from "../members.ts";

describe("The asynchronous context of a database", () => {
  it("is the caller's in a transaction, and otherwise nobody's", async () => {
    using callers = new Callers();
    using stack = new DisposableStack();
    const { call } = Thread.prototype;
    stack.defer(() => Thread.prototype.call = call);
    // These jobs carry the statements of several callers.
    Thread.prototype.call = function (method, ...values) {
      if (method === "write" || method === "query") callers.see(method);
      return Reflect.apply(call, this, [method, ...values]);
    };
    await using db = await callers.user.run(
      "starter",
      () => openDatabase(alone()),
    );
    await db.exec("CREATE TABLE t (a)");
    await callers.run([
      () => db.exec("INSERT INTO t VALUES (1)"),
      () => db.get("SELECT count(*) FROM t"),
      ...[false, true].map((readOnly) => (user: string) =>
        db.transaction(async (tx) => {
          await tx.get("SELECT * FROM t");
          callers.see(readOnly ? "readOnly" : "transaction", user);
          await tx.transaction(() => callers.see("nested", user));
        }, { readOnly })
      ),
    ]);
    callers.check("write query transaction readOnly nested");
  });
});
