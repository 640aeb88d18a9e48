import process from "node:process";
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { openSqliteKv } from "../../../../storage/kv/sqlite.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

describe("openSqliteKv()", () => {
  it("finds the runtime's driver, or rejects as unsupported on Node 20", async () => {
    const path = `${temporaryDirectory()}/raft.db`;
    const code = await openSqliteKv({ path })
      .then((kv) => kv.close(), (error) => error.code ?? error);
    const isNode20 = process.version.startsWith("v20.");
    assertEquals(code, isNode20 ? "unsupported" : undefined);
  });
});
