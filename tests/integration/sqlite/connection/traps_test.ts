/** The mistakes that a shared, replicated connection invites. */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { chmodSync, copyFileSync, renameSync, rmSync, statSync } from "node:fs";
import { execFileSync } from "node:child_process";
import process from "node:process";
import { DatabaseSync } from "node:sqlite";
import { describe, it } from "node:test";
import { isRaftError, RaftError } from "@balsa/raft";
import {
  type DatabaseOptions,
  openDatabase,
  SqlError,
  type Transaction,
} from "@balsa/raft/sqlite";
import { assertStacksNameCallers } from "../../../support/caller_stacks.ts";
import { present } from "../../../support/present.ts";
import { setupModule } from "../../../support/sqlite_setup.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import { withVirtualTime } from "../../../support/host/virtual_time.ts";
import { until } from "../../../support/waiting.ts";
import { alone, assertValues, cacheFile, openThree } from "../members.ts";

const TABLE = "CREATE TABLE t (a UNIQUE)";
const INSERT = "INSERT INTO t VALUES (?)";

async function open(options: Partial<DatabaseOptions> = {}) {
  const db = await openDatabase(alone(options));
  await db.exec(TABLE);
  return db;
}

describe("The files of a database", () => {
  it("survive a second start in the same directory", async () => {
    const directory = temporaryDirectory();
    await using db = await open({ directory });
    await assertRejects(
      () => openDatabase(alone({ directory })),
      RaftError,
      directory,
    );
    await db.run(INSERT, [1]);
    await assertValues(db, [1]);
  });

  it("are read-only, and rebuilt by a restart if a program writes anyway", async () => {
    const directory = temporaryDirectory();
    {
      await using db = await open({ directory });
      await db.run(INSERT, [1]);
      const path = cacheFile(directory, /^state.*db$/);
      assertEquals(statSync(path).mode & 0o222, 0);
      chmodSync(path, 0o600);
      const other = new DatabaseSync(path);
      other.exec("UPDATE t SET a = 9");
      other.close();
      await assertRejects(
        () => db.run(INSERT, [2]),
        RaftError,
        "another program",
      );
    }
    await using db = await openDatabase(alone({ directory }));
    await assertValues(db, [1]);
  });

  const interferences: Record<string, (path: string) => void> = {
    copied: (path) => copyFileSync(path, `${path}.copy`),
    removed: (path) => rmSync(path),
    replaced(path) {
      copyFileSync(path, `${path}.copy`);
      renameSync(`${path}.copy`, path);
    },
    opened(path) {
      copyFileSync(path, `${path}.copy`);
      if (path.endsWith("-wal")) return;
      const script =
        `const { DatabaseSync } = process.getBuiltinModule("node:sqlite");
        const database = new DatabaseSync(${JSON.stringify(path)});
        database.exec("SELECT * FROM t");
        database.close();`;
      const flag = "Deno" in globalThis ? "eval" : "-e";
      execFileSync(process.execPath, [flag, script], { stdio: "ignore" });
    },
  };
  for (const [what, interfere] of Object.entries(interferences)) {
    it(`lose no acknowledged write if one is ${what} (H143)`, async () => {
      for (const name of [/^state.*db$/, /^scratch.*db$/, /-wal$/]) {
        const directory = temporaryDirectory();
        const written = [0];
        {
          await using db = await open({ directory });
          await db.run(INSERT, [0]);
          interfere(cacheFile(directory, name));
          for (const value of [1, 2, 3]) {
            try {
              await db.run(INSERT, [value]);
              written.push(value);
            } catch (error) {
              assert(what !== "copied" && isRaftError(error, "storageFailed"));
            }
          }
          assertEquals(written.at(-1), 3);
          await assertValues(db, written).catch((error) => {
            assert(
              what !== "copied" && error.message.includes("was re"),
              error,
            );
          });
        }
        await using db = await openDatabase(alone({ directory }));
        await assertValues(db, written);
      }
    });
  }
});

describe("A statement", () => {
  it("cannot change a shared connection or freeze the reader", async () => {
    await using db = await open();
    for (
      const [sql, advice] of Object.entries({
        "SAVEPOINT s": "transaction()",
        "BEGIN": "transaction()",
        "COMMIT": "transaction()",
        "ATTACH ':memory:' AS other": "importFrom",
        "CREATE TEMP TABLE t (a)": "ordinary",
        "CREATE VIEW temp.t AS SELECT 1": "ordinary",
        "CREATE TEMP TRIGGER g INSERT ON t BEGIN SELECT 1; END": "ordinary",
        "PRAGMA journal_mode = OFF": "Remove",
        "PRAGMA max_page_count = 1": "Remove",
        "PRAGMA foreign_keys = OFF": "foreignKeys",
      })
    ) {
      await assertRejects(() => db.run(sql), SqlError, advice, sql);
      await assertRejects(() => db.all(sql), SqlError, advice, sql);
    }
    await assertRejects(() => db.run("VACUUM"), SqlError, "vacuum()");
    await assertValues(db, []);
    await db.exec("INSERT INTO t VALUES (1); PRAGMA user_version = 2");
    await assertValues(db, [1, 2], "SELECT * FROM t, pragma_user_version");
  });

  it("fails with SQLite's code, and changes nothing", async () => {
    await using db = await open();
    const errors = await Promise.all([
      () => db.all(INSERT, [1]),
      () => db.all("SELECT * FROM missing"),
      () => db.run("INSERT OR FAIL INTO t VALUES (1), (1)"),
    ].map((call) => assertRejects(call, SqlError)));
    assertEquals(errors.map((it) => it.errcode), [8, 1, 2067]);
    await assertRejects(
      () => db.batch([[INSERT, [1]], [INSERT, [1]], [INSERT, [2]]]),
      SqlError,
      "statement 2 of 3",
    );
    await assertValues(db, []);
  });

  it("names its caller in the stack of a RaftError", async () => {
    await using three = await openThree();
    const db = three.leader;
    await db.exec(TABLE);
    three.cutOff(db);
    const wait = { timeoutMs: 300 };
    await assertStacksNameCallers({
      run: () => db.run(INSERT, [1], wait),
      batch: () => db.batch([[INSERT, [2]]], wait),
      exec: () => db.exec("DELETE FROM t", wait),
      all: () => db.all("SELECT * FROM t", [], wait),
      get: () => db.get("SELECT * FROM t", [], wait),
      transaction: () => db.transaction((tx) => tx.run(INSERT, [3]), wait),
      migrate: () => db.migrate(["CREATE TABLE u (a)"], wait),
      vacuum: () => db.vacuum(wait),
    });
  });

  it("is refused on a witness", async () => {
    await using three = await openThree({
      members: ["m:1", "m:2", { address: "m:3", role: "witness" }],
    });
    const call = () => present(three.all[2]).exec(TABLE);
    assertEquals((await assertRejects(call, RaftError)).code, "noState");
    await three.leader.exec(TABLE);
  });

  it("binds values identically whether it runs locally or is forwarded", async () => {
    await using three = await openThree();
    for (const db of three.all) {
      for (
        const [value, type, back = value] of [
          [1, "integer"],
          [true, "integer", 1],
          [2n ** 53n + 1n, "integer"],
          [-(2n ** 63n), "integer"],
          [2 ** 60, "real"],
          [0.5, "real"],
          ["", "text"],
          ["\ufeff😀", "text"],
          [null, "null"],
          [new Uint8Array(), "blob"],
          [Uint8Array.of(0, 1), "blob"],
        ] as const
      ) {
        const { rows } = await db.run("SELECT typeof(?1) type, ?1 back", [
          value,
        ]);
        assertEquals<unknown>(rows, [{ type, back }]);
      }
    }
  });

  it("is refused if SQLite would silently lose a part of it", async () => {
    await using db = await open();
    for (const values of [[new Date()], [undefined], [NaN], [], [1, 2]]) {
      await assertRejects(() => db.run(INSERT, values as never), TypeError);
    }
    await assertRejects(() => db.run(INSERT, ["a\0b"]), RangeError);
    await assertRejects(() => db.get("SELECT :a", { b: 1 }), TypeError);
    await assertRejects(
      () => db.run("SELECT 1; SELECT 2"),
      TypeError,
      "several",
    );
  });

  it("fails with the error of a function or an aggregate", async () => {
    await using db = await open({
      setup: setupModule((connection) => {
        const check = (value: unknown) => {
          if (value === 2) throw new URIError();
          if (value === 9) throw new Error("", { cause: check });
          return Number(value);
        };
        connection.function("scalar", check);
        connection.aggregate("in_start", {
          start: () => check(2),
          step: (sum, _) => sum,
        });
        connection.aggregate("in_step", {
          start: 0,
          step: (_, it) => check(it),
        });
        connection.aggregate("in_result", {
          start: 2,
          step: (sum, _) => sum,
          result: check,
        });
      }),
    });
    await db.run("INSERT INTO t VALUES (1), (2), (3)");
    for (const name of ["scalar", "in_start", "in_step", "in_result"]) {
      const select = `SELECT 10 + ${name}(a) FROM t`;
      await assertRejects(() => db.all(select), URIError);
      await assertRejects(() => db.run(`INSERT INTO t ${select}`), URIError);
    }
    // A value that cannot leave the thread fails only its own call.
    await Promise.all([
      assertRejects(() => db.run("SELECT scalar(9)")),
      db.run("INSERT INTO t VALUES (scalar(4))"),
    ]);
    await assertValues(db, [1, 2, 3, 4]);
  });

  it("fails for a missing function only on tables that use it", async () => {
    const directory = temporaryDirectory();
    {
      await using db = await open({
        directory,
        setup: setupModule((it) =>
          it.function("own", { deterministic: true }, (a) => a)
        ),
      });
      await db.exec("CREATE TABLE u (a); CREATE INDEX i ON u (own(a))");
    }
    await using db = await openDatabase(alone({ directory }));
    await assertRejects(
      () => db.run("INSERT INTO u VALUES (1)"),
      SqlError,
      "own",
    );
    assertEquals((await db.run(INSERT, [1])).changes, 1);
  });

  it("does not end at a semicolon in a trigger, a quote or a comment", async () => {
    await using db = await open();
    await db.exec(`CREATE TABLE "u;" ([a;]); -- it's; a comment
      create /* ; */ trigger g AFTER INSERT ON "u;" BEGIN
        INSERT INTO t SELECT CASE WHEN 1 THEN '''; END; ?' END;
        INSERT INTO t VALUES (new.[a;]); -- ;
      end;; INSERT INTO "u;" VALUES ('x')`);
    await assertValues(db, ["'; END; ?", "x"]);
  });

  it("finds other members' writes with FTS5", async () => {
    await using three = await openThree();
    await three.leader.exec("CREATE VIRTUAL TABLE t USING fts5 (a)");
    const count = "SELECT count(*) FROM t('raft')";
    for (const [at, db] of [...three.all, ...three.all].entries()) {
      await db.run(INSERT, ["a balsa raft"]);
      await assertValues(three.follower, [at + 1], count);
    }
    await assertRejects(() => three.leader.run("DELETE FROM t_data"), SqlError);
  });
});

describe("A transaction", () => {
  it("cannot continue after an automatic rollback, which spares the writes batched with it", async () => {
    await using db = await open();
    await Promise.all([
      db.run(INSERT, [1]),
      assertRejects(
        () =>
          db.transaction(async (tx) => {
            await tx.run(INSERT, [2]);
            await assertRejects(() =>
              tx.run("INSERT OR ROLLBACK INTO t VALUES (1)")
            );
            await assertRejects(() => tx.run(INSERT, [3]));
          }),
        SqlError,
        "rolled it back",
      ),
      db.run(INSERT, [4]),
    ]);
    await assertValues(db, [1, 4]);
  });

  it("cannot leak statements into a later transaction, even from a timer", async () => {
    await using db = await open();
    const next = Promise.withResolvers<void>();
    const late = Promise.withResolvers();
    const ended = await db.transaction((tx) => {
      setTimeout(() =>
        late.resolve(next.promise.then(() => tx.run(INSERT, [1])))
      );
      return tx;
    });
    await db.transaction(async () => {
      next.resolve();
      await assertRejects(() => late.promise, SqlError, "has ended");
      await assertRejects(() => ended.run(INSERT, [2]), SqlError, "has ended");
    });
    await assertValues(db, []);
  });

  it("commits no nested transaction after it was aborted", async () => {
    await using db = await open();
    const controller = new AbortController();
    const aborted = Promise.withResolvers<void>();
    const nested = Promise.withResolvers();
    await assertRejects(() =>
      db.transaction(async (tx) => {
        await tx.run(INSERT, [1]);
        controller.abort();
        await aborted.promise;
        nested.resolve(tx.transaction((inner) => inner.run(INSERT, [2])));
      }, { signal: controller.signal })
    );
    await db.run(INSERT, [3]);
    aborted.resolve();
    await assertRejects(() => nested.promise, SqlError, "has ended");
    await assertValues(db, [3]);
  });

  it("does not capture the calls of a request that inherits its context", async () => {
    await using db = await open();
    const jobs = Promise.withResolvers();
    await assertRejects(() =>
      db.transaction(async (tx) => {
        await tx.run(INSERT, [1]);
        // A job queue starts the next job in the context of the previous one.
        jobs.resolve(Promise.all([
          db.transaction((other) => other.run(INSERT, [2])),
          db.run(INSERT, [3]),
        ]));
        assertEquals(await db.get("SELECT * FROM t"), undefined);
        throw new URIError();
      }), URIError);
    await jobs.promise;
    await assertValues(db, [2, 3]);
  });

  it("names a deadlock with itself, and commits only unrelated writes", () =>
    withVirtualTime(async () => {
      await using db = await open();
      const mistakes: ((tx: Transaction) => Promise<unknown>)[] = [
        () => db.run(INSERT, [7]),
        () => db.transaction((other) => other.run(INSERT, [8])),
        (tx) => tx.transaction(() => tx.run(INSERT, [9])),
      ];
      for (const [at, mistake] of mistakes.entries()) {
        const entered = Promise.withResolvers<void>();
        const unrelated = entered.promise.then(() => db.run(INSERT, [at]));
        const stuck = db.transaction((tx) => {
          entered.resolve();
          return mistake(tx);
        }, { timeoutMs: 200 });
        await assertRejects(() => stuck, RaftError, "deadlock");
        await unrelated;
      }
      await assertValues(db, [0, 1, 2]);
    }, { realIo: true }));

  it("rolls back only the calls on a savepoint's own handle", async () => {
    await using db = await open();
    await db.transaction(async (tx) => {
      const outer = Promise.withResolvers();
      await tx.transaction((inner) => inner.run(INSERT, [1]));
      await assertRejects(() =>
        tx.transaction(async (inner) => {
          outer.resolve(tx.run(INSERT, [2]));
          await inner.run(INSERT, [3]);
          throw new URIError();
        }), URIError);
      await outer.promise;
    });
    await assertValues(db, [1, 2]);
  });

  it("is rolled back at its deadline", async () => {
    await using db = await open();
    const hang = (tx: Transaction) =>
      tx.run(INSERT, [1]).then(() => new Promise(() => {}));
    const { code, outcome } = await assertRejects(
      () => db.transaction(hang, { timeoutMs: 200 }),
      RaftError,
    );
    assertEquals([code, outcome], ["timeout", "notAppended"]);
    await db.run(INSERT, [2]);
    await assertValues(db, [2]);
  });

  it("blocks other members' writes only until its turn expires", async () => {
    await using three = await openThree();
    const { leader, follower } = three;
    await leader.exec("CREATE TABLE t (a)");
    const { code } = await assertRejects(
      () =>
        follower.transaction(async (tx) => {
          await tx.run(INSERT, [9]);
          // Its renewals are lost.
          follower.group.host.request = () => new Promise(() => {});
          await leader.run(INSERT, [2]);
        }, { retry: false }),
      RaftError,
    );
    assertEquals(code, "writeConflict");
    await assertValues(leader, [2]);
  });

  it("runs once if the leader commits it and stops without a response", async () => {
    await using three = await openThree();
    const { leader, follower, network, transports } = three;
    await follower.exec(TABLE);
    let runCount = 0;
    const transport = present(transports[follower.group.id - 1]);
    const send = transport.send.bind(transport);
    // If it were cut off earlier, a slow follower could lose its leader before it proposes.
    transport.send = (to, envelopes) => {
      if (
        runCount > 0 && envelopes.some((it) => it.message.type === "propose")
      ) {
        network.block(`m:${leader.group.id}`, `m:${follower.group.id}`);
      }
      return send(to, envelopes);
    };
    const writing = follower.transaction((tx) => tx.run(INSERT, [++runCount]));
    await until(() => leader.get("SELECT * FROM t"));
    await leader.close();
    await writing;
    await assertValues(follower, [1]);
  });
});
