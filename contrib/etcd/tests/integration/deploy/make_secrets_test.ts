import { assert, assertEquals, assertExists } from "@std/assert";
import { execFileSync } from "node:child_process";
import { X509Certificate } from "node:crypto";
import { readdirSync, readFileSync, statSync } from "node:fs";
import { join, resolve } from "node:path";
import { describe, it } from "node:test";
import { requires } from "../../../../../tests/support/requires.ts";
import { temporaryDirectory } from "../../../../../tests/support/temporary_directory.ts";

const OPENSSL = requires("openssl");

function run(cwd: string, ...args: string[]): void {
  execFileSync("sh", args, { cwd, stdio: "pipe", timeout: 60_000 });
}

/** Runs the script in a new directory, and returns that directory. */
function makeSecrets(): string {
  const cwd = temporaryDirectory();
  run(cwd, resolve("contrib/etcd/deploy/make_secrets.sh"), "kv-1", "kv-2");
  return cwd;
}

describe("make_secrets.sh", () => {
  it("writes only into a private folder", OPENSSL, () => {
    const cwd = makeSecrets();
    assertEquals(readdirSync(cwd), ["secrets"]);
    assertEquals(statSync(join(cwd, "secrets")).mode & 0o077, 0);
    assert(!readdirSync(join(cwd, "secrets/member")).includes("ca.key"));
  });

  it("issues a certificate that the deployment page renews", OPENSSL, () => {
    const cwd = makeSecrets();
    const read = (file: string) =>
      new X509Certificate(readFileSync(join(cwd, "secrets/member", file)));
    const first = read("member.pem");
    const page = readFileSync("contrib/etcd/docs/deployment.md", "utf8");
    const renew = /^## Renew the certificate$.*?```sh\n(.*?)```/ms.exec(page);
    assertExists(renew?.[1]);
    run(cwd, "-ec", renew[1]);
    const second = read("member.pem");
    assert(first.serialNumber !== second.serialNumber);
    for (const certificate of [first, second]) {
      assert(certificate.verify(read("ca.pem").publicKey));
      assertEquals(
        certificate.subjectAltName,
        "DNS:kv-1, DNS:kv-2, DNS:localhost, IP Address:127.0.0.1",
      );
    }
  });
});
