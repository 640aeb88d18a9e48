import { existsSync, readdirSync } from "node:fs";
import { it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { CacheDirectory } from "../../../src/sqlite/files.ts";
import { systemClock } from "../../../src/util/clock.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";

it("deletes large cache files in the background, also after a crash", async () => {
  const path = temporaryDirectory();
  const crashed = new CacheDirectory(path, systemClock());
  assertEquals(crashed.open(), undefined);
  const [released, left] = [crashed.create("state"), crashed.create("state")];
  for (const file of [released, left]) file.write(0, new Uint8Array(9 << 20));
  released.release();
  await until(() => !existsSync(released.path));
  left.close();

  const restarted = new CacheDirectory(path, systemClock());
  const opened = restarted.open();
  assert(opened instanceof Promise);
  await opened;
  assertEquals(readdirSync(path), []);
  await restarted.close();
  assert(!existsSync(path));
});
