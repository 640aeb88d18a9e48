/** Tests `Transport.resolve` with the resolver of the system, on all runtimes. */
import { spawnSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { bundleOf, findBun } from "../../../tools/programs.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { NEW_SANDBOX, sandboxProblem } from "../chaos/network.ts";

const RUNTIMES = {
  Deno: [process.execPath, "run", "-A"],
  Bun: [findBun()],
  Node: ["node"],
};

const FILES = {
  "hosts": "",
  "host.conf": "multi on\n",
  "nsswitch.conf": "hosts: files dns\n",
  "resolv.conf": "nameserver 127.0.0.1\nsearch ns.svc.test\n",
};

const SETUP = [
  "ip link set lo up",
  "ip address add fdaa::2 dev lo nodad",
  "ip address add fdaa::3 dev lo nodad",
  ...Object.keys(FILES).map((name) => `mount --bind ${name} /etc/${name}`),
  `exec "$@"`,
].join(" && ");

describe("The hosts behind a DNS name", () => {
  const problem = sandboxProblem();
  const skip = problem === undefined ? false : `not permitted: ${problem}`;
  for (const [name, runtime] of Object.entries(RUNTIMES)) {
    it(
      `are found on ${name} with search domains, /etc/hosts and IPv6, and without a cache`,
      { skip },
      () => {
        const cwd = temporaryDirectory();
        for (const [name, text] of Object.entries(FILES)) {
          writeFileSync(join(cwd, name), text);
        }
        const program = bundleOf("tests/e2e/transports/dns_program.ts");
        const { status, stderr } = spawnSync(
          "unshare",
          [...NEW_SANDBOX, "sh", "-c", SETUP, "sh", ...runtime, program],
          { cwd, encoding: "utf8", timeout: 60_000 },
        );
        assertEquals({ status, stderr }, { status: 0, stderr: "" });
      },
    );
  }
});
