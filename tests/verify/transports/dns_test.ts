/** Tests DNS names with the system resolver, on all runtimes. */
import { spawnSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { isSame } from "../../../src/util/is_same.ts";
import { bundleOf } from "../../../tools/programs.ts";
import { freePorts } from "../../support/ports.ts";
import { present } from "../../support/present.ts";
import { NEW_SANDBOX, requires } from "../../support/requires.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import { commandFor, RUNTIMES } from "../../support/e2e/runtimes.ts";
import type { Report } from "./dns_member.ts";

/** The files in `/etc` that configure the resolver. */
const FILES = {
  "hosts": "",
  "host.conf": "multi on\n",
  "nsswitch.conf": "hosts: files dns\n",
  "resolv.conf": "nameserver 127.0.0.1\nsearch ns.svc.test\n",
};

/** Returns a new directory with {@linkcode FILES}. */
function resolverFiles(): string {
  const directory = temporaryDirectory();
  for (const [name, text] of Object.entries(FILES)) {
    writeFileSync(join(directory, name), text);
  }
  return directory;
}

/**
 * Returns the arguments with which `unshare` runs a command that uses the
 * resolver files in its working directory.
 */
function withResolver(...setup: readonly string[]): string[] {
  const mounts = Object.keys(FILES).map((it) =>
    `mount --bind ${it} /etc/${it}`
  );
  return ["sh", "-c", [...setup, ...mounts, `exec "$@"`].join(" && "), "sh"];
}

/** A process of `dns_member.ts`, with the name `queue-NUMBER`. */
class Pod {
  readonly name: string;
  readonly ip: string;
  readonly errors: string[] = [];
  report: Report | undefined;
  readonly child: TestProcess;

  /** Starts the process with an empty disk. */
  constructor(
    number: number,
    { cwd, ip, port }: { cwd: string; ip: string; port: number },
  ) {
    this.name = `queue-${number}`;
    this.ip = ip;
    this.child = new TestProcess([
      "unshare",
      // All members share the network.
      ...NEW_SANDBOX.filter((flag) => flag !== "--net"),
      ...withResolver(),
      ...commandFor(present(RUNTIMES[number % 3])),
      bundleOf("tests/verify/transports/dns_member.ts"),
      ...[this.name, ip, `${port}`, temporaryDirectory()],
    ], { cwd });
    this.child.onLine("out", (line) => this.report = JSON.parse(line));
    this.child.onLine("err", (line) => this.errors.push(line));
  }
}

describe("The hosts behind a DNS name", () => {
  for (const runtime of RUNTIMES) {
    it(
      `are found on ${runtime} with search domains, /etc/hosts and IPv6, and without a cache`,
      requires("namespaces"),
      () => {
        const { status, stderr } = spawnSync("unshare", [
          ...NEW_SANDBOX,
          ...withResolver(
            "ip link set lo up",
            "ip address add fdaa::2 dev lo nodad",
            "ip address add fdaa::3 dev lo nodad",
          ),
          ...commandFor(runtime),
          bundleOf("tests/verify/transports/dns_program.ts"),
        ], { cwd: resolverFiles(), encoding: "utf8", timeout: 60_000 });
        assertEquals({ status, stderr }, { status: 0, stderr: "" });
      },
    );
  }

  it(
    "bootstrap a group, add a fourth member, and replace one that returns with an empty disk and another IP address",
    requires("namespaces"),
    async () => {
      const cwd = resolverFiles();
      const [port = 0] = await freePorts(1);
      const pods: Pod[] = [];
      /** Each process adds its IP address to the replicated state. */
      const words: string[] = [];
      const start = (number: number) => {
        const ip = `127.0.0.${words.length + 2}`;
        words.push(ip);
        pods[number] = new Pod(number, { cwd, ip, port });
        const lines = pods.map(({ ip, name }) =>
          `${ip} ${name}\n${ip} queue\n`
        );
        writeFileSync(join(cwd, "hosts"), lines.join(""));
      };
      const expectIds = async (...ids: number[]) => {
        const voters = [...ids].sort();
        const expected = ids.map((id) => ({ id, voters, words }));
        const reports = () => pods.map(({ report }) => report);
        // The assertion shows more than the error of `until`.
        await until(() => isSame(reports(), expected)).catch(() => {});
        const errors = pods.flatMap(({ errors }) => errors);
        assertEquals(reports(), expected, errors.join("\n"));
      };
      try {
        for (const number of [0, 1, 2]) start(number);
        await expectIds(1, 2, 3);
        start(3);
        await expectIds(1, 2, 3, 4);
        await pods[1]?.child.signal("SIGKILL");
        start(1);
        await expectIds(1, 5, 3, 4);
      } finally {
        await Promise.all(pods.map(({ child }) => child.signal("SIGKILL")));
      }
    },
  );
});
