/**
 * Checks that the `openssl` commands that users run mean the same to OpenSSL
 * 1.1.1, OpenSSL 3 and LibreSSL 3.3, which macOS includes. The etcd server's
 * security_test.ts and make_secrets_test.ts run them with the installed program.
 */
import { globSync, readFileSync } from "node:fs";
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";

/**
 * The options that all three programs share. Before you add one, try it with
 * each of them. These are left out on purpose:
 *
 * - `x509 -copy_extensions` and `req -CA` need OpenSSL 3.
 * - With `req -newkey ec`, LibreSSL writes the curve's parameters instead of its
 *   name, and TLS libraries refuse such a key.
 * - `req -x509` takes its extensions from the system's configuration file.
 */
const PORTABLE: Readonly<Record<string, string>> = {
  ecparam: "-name -genkey -noout -out",
  rand: "-hex",
  req: "-new -key -subj -out",
  verify: "-CAfile",
  x509: "-req -in -extfile -sha256 -days -signkey -CA -CAkey -CAserial " +
    "-CAcreateserial -out",
};

/** Returns each command in a text as a list of its arguments. */
function commandsIn(text: string): string[][] {
  const commands = /\bopenssl +(\w[^\n`|;)]*)/g;
  return [...text.replaceAll("\\\n", "").matchAll(commands)]
    .map(([, args = ""]) => args.trim().split(/ +/));
}

function mistakesOf([name = "", ...args]: readonly string[]): string[] {
  const allowed = PORTABLE[name]?.split(" ");
  if (allowed === undefined) return [name];
  // A shell variable could hide options.
  const mistakes = args.filter((arg) => /^[-$]/.test(arg))
    .filter((option) => !allowed.includes(option));
  // LibreSSL signs with SHA-1 by default.
  if (name === "x509" && !args.includes("-sha256")) mistakes.push("no -sha256");
  return mistakes;
}

describe("the openssl commands of the documents and scripts", () => {
  it("use only portable options", () => {
    const paths = globSync([
      "*.md",
      "{docs,examples,contrib}/**/{*.md,*.sh,*.yaml,Dockerfile}",
    ]);
    const found = paths.flatMap((path) =>
      commandsIn(readFileSync(path, "utf8")).map((args) => ({ path, args }))
    );
    assert(found.some(({ path }) => path.endsWith("make_secrets.sh")));
    const mistakes = found.flatMap(({ path, args }) =>
      mistakesOf(args).map((mistake) => `${path}: ${mistake}`)
    );
    assertEquals(mistakes, []);
  });

  it("are refused if the programs differ on them", () => {
    const script = String.raw`
      openssl x509 -req -in a.csr \
        -copy_extensions copy
      openssl req -x509 -newkey ec $more
      (umask 077; openssl genpkey -algorithm ed25519)`;
    assertEquals(commandsIn(script).map(mistakesOf), [
      ["-copy_extensions", "no -sha256"],
      ["-x509", "-newkey", "$more"],
      ["genpkey"],
    ]);
  });
});
