/** Tests the rules for the application's SQL, without a database. */
import { assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import {
  AUTH,
  findDenial,
  isPlainAction,
  isTuning,
  recordEffect,
  type Rules,
  type SqlAction,
} from "../../../../src/sqlite/authorizer.ts";

function action(code: number, first = "", second: string | null = null) {
  return { code, first, second, schema: "main", trigger: null };
}

function allows(one: SqlAction, rules: Rules = {}, state = {}) {
  const writer = { hasWritten: false, isReader: false };
  return findDenial(one, rules, { ...writer, ...state }) === undefined;
}

const COUNTER = action(AUTH.FUNCTION, "", "last_insert_rowid");

describe("findDenial()", () => {
  it("refuses state on the connection, unless the transaction is isolated", () => {
    for (
      const one of [
        action(AUTH.SAVEPOINT, "BEGIN"),
        { ...action(AUTH.INSERT, "sqlite_temp_master"), schema: "temp" },
        action(AUTH.PRAGMA, "recursive_triggers", "ON"),
      ]
    ) {
      assertEquals(allows(one), false);
      assertEquals(allows(one, { isIsolated: true }), true);
    }
  });

  it("refuses transactions and other files even in isolation", () => {
    for (const code of [AUTH.TRANSACTION, AUTH.ATTACH, AUTH.DETACH]) {
      assertEquals(allows(action(code), { isIsolated: true }), false);
    }
  });

  it("lets only the reader see what describes one member", () => {
    for (
      const one of [
        action(AUTH.READ, "dbstat"),
        action(AUTH.READ, "pragma_database_list"),
        action(AUTH.CREATE_VTABLE, "pages", "dbstat"),
        action(AUTH.PRAGMA, "database_list"),
      ]
    ) {
      assertEquals(allows(one), false);
      assertEquals(allows(one, {}, { isReader: true }), true);
    }
  });

  it("allows a counter only after a write, or in a trigger", () => {
    assertEquals(allows(COUNTER), false);
    assertEquals(allows(COUNTER, {}, { hasWritten: true }), true);
    assertEquals(allows({ ...COUNTER, trigger: "audit" }), true);
  });
});

it("isPlainAction() is false for an action that must be checked at each use", () => {
  assertEquals(isPlainAction(action(AUTH.UPDATE, "users")), true);
  assertEquals(isPlainAction(action(AUTH.RECURSIVE)), true);
  assertEquals(isPlainAction({ ...COUNTER, trigger: "audit" }), true);
  assertEquals(isPlainAction(COUNTER), false);
  assertEquals(isPlainAction(action(AUTH.PRAGMA, "user_version")), false);
});

it("isTuning() is true for a checkpoint and for a setting that is set, not read", () => {
  assertEquals(isTuning(action(AUTH.PRAGMA, "wal_checkpoint")), true);
  assertEquals(isTuning(action(AUTH.PRAGMA, "page_size", "512")), true);
  assertEquals(isTuning(action(AUTH.PRAGMA, "page_size")), false);
  assertEquals(isTuning(action(AUTH.PRAGMA, "user_version", "2")), false);
});

it("recordEffect() collects what the check of foreign keys needs", () => {
  const effects = { written: new Set<string>() };
  recordEffect(effects, action(AUTH.READ, "users"));
  recordEffect(effects, action(AUTH.DELETE, "posts"));
  recordEffect(effects, action(AUTH.DROP_TABLE, "old"));
  recordEffect(effects, action(AUTH.ALTER_TABLE, "main", "new"));
  recordEffect(effects, action(AUTH.PRAGMA, "FOREIGN_KEYS", "OFF"));
  assertEquals<object>(effects, {
    written: new Set(["posts"]),
    dropped: "old",
    altered: "new",
    pragma: ["foreign_keys", "OFF"],
  });
});
