/** Tests that a path that is one level too deep cannot hide existing data. */
import fs from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { assertEquals, assertFalse, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import { WalStorage } from "../../../../storage/wal/mod.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import { DEPLOYMENT } from "../../../support/storage/wal/fixtures.ts";

async function openAndClose(directory: string): Promise<void> {
  const storage = new WalStorage({ directory });
  await storage.open({ deployment: DEPLOYMENT });
  await storage.close();
}

describe("a new log", () => {
  it("is refused inside another data directory", async () => {
    const parent = temporaryDirectory();
    await openAndClose(parent);
    const nested = join(parent, "1");
    const error = await assertRejects(() => openAndClose(nested), RaftError);
    assertEquals(error.code, "identityMismatch");
    assertFalse(fs.existsSync(nested));
  });

  it("may be created next to the files of other programs", async () => {
    const parent = temporaryDirectory();
    fs.mkdirSync(join(parent, "identity"));
    fs.writeFileSync(join(parent, "shop.db.wal"), "");
    await openAndClose(join(parent, "data"));
  });
});
