/** Checks that the tests of the golden apps fail if a copy of their files is damaged. */
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { assert, assertMatch, assertRejects } from "@std/assert";
import {
  checkBackup,
  checkData,
  findApp,
} from "../../support/golden/apps/frozen.ts";
import { ALL_APPS } from "../../support/golden/apps/list.ts";
import { present } from "../../support/present.ts";

/** Erases the later half of each log, which a storage may take for a torn write. */
function eraseWrites(directory: string): void {
  const logs = readdirSync(directory, { recursive: true, encoding: "utf8" })
    .filter((path) => /[.-]wal$/.test(path));
  assert(logs.length > 0);
  for (const log of logs) {
    const bytes = readFileSync(join(directory, log));
    const used = bytes.findLastIndex((byte) => byte !== 0);
    writeFileSync(join(directory, log), bytes.fill(0, used >> 1));
  }
}

function flipBit(file: string): void {
  const bytes = readFileSync(file);
  const middle = bytes.length >> 1;
  bytes.writeUInt8(bytes.readUInt8(middle) ^ 1, middle);
  writeFileSync(file, bytes);
}

for (const app of ALL_APPS) {
  const { folder } = present(findApp(app)[0]);

  describe(`The test of the app "${app.name}" fails`, () => {
    it("if acknowledged writes are lost", async () => {
      const check = () => checkData(app, folder, eraseWrites);
      const { message } = await assertRejects(check, Error);
      assertMatch(message, /The rows or facts differ/);
    });

    it("if a bit of its backup has changed", async () => {
      const check = () => checkBackup(app, folder, flipBit);
      const { message } = await assertRejects(check, Error);
      assertMatch(message, /checksum|damaged/);
    });
  });
}
