import { assert, assertEquals } from "@std/assert";
import { execFileSync } from "node:child_process";
import { readdirSync, statSync } from "node:fs";
import { join, resolve } from "node:path";
import { it } from "node:test";
import { requires } from "../../../../../tests/support/requires.ts";
import { temporaryDirectory } from "../../../../../tests/support/temporary_directory.ts";

it(
  "make_secrets.sh writes only into a private folder",
  requires("openssl"),
  () => {
    const cwd = temporaryDirectory();
    const script = resolve("contrib/etcd/deploy/make_secrets.sh");
    execFileSync(script, ["kv-1"], { cwd, stdio: "pipe", timeout: 60_000 });
    assertEquals(readdirSync(cwd), ["secrets"]);
    assertEquals(statSync(join(cwd, "secrets")).mode & 0o077, 0);
    assert(!readdirSync(join(cwd, "secrets/member")).includes("ca.key"));
  },
);
