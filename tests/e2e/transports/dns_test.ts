/** Tests DNS names with the resolver of the system, on all runtimes. */
import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { eachLine } from "../../../examples/kv/server/launcher.ts";
import { isSame } from "../../../src/util/is_same.ts";
import { bundleOf, findBun } from "../../../tools/programs.ts";
import { freePorts } from "../../support/ports.ts";
import { sendSignal } from "../../support/processes.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";
import { NEW_SANDBOX, sandboxProblem } from "../chaos/network.ts";
import type { Report } from "./dns_member.ts";

const RUNTIMES = {
  Deno: [process.execPath, "run", "-A"],
  Bun: [findBun()],
  Node: ["node"],
};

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
  readonly kill: () => Promise<unknown>;

  /** Starts the process with an empty disk. */
  constructor(
    number: number,
    { cwd, ip, port }: { cwd: string; ip: string; port: number },
  ) {
    this.name = `queue-${number}`;
    this.ip = ip;
    const child = spawn("unshare", [
      // All members share the network.
      ...NEW_SANDBOX.filter((flag) => flag !== "--net"),
      ...withResolver(),
      ...Object.values(RUNTIMES)[number % 3] ?? [],
      bundleOf("tests/e2e/transports/dns_member.ts"),
      ...[this.name, ip, `${port}`, temporaryDirectory()],
    ], { cwd });
    eachLine(child.stdout, (line) => this.report = JSON.parse(line));
    eachLine(child.stderr, (line) => this.errors.push(line));
    const ended = once(child, "close");
    this.kill = () => {
      sendSignal(child, "SIGKILL");
      return ended;
    };
  }
}

describe("The hosts behind a DNS name", () => {
  const problem = sandboxProblem();
  const skip = problem === undefined ? false : `not permitted: ${problem}`;

  for (const [name, runtime] of Object.entries(RUNTIMES)) {
    it(
      `are found on ${name} with search domains, /etc/hosts and IPv6, and without a cache`,
      { skip },
      () => {
        const { status, stderr } = spawnSync("unshare", [
          ...NEW_SANDBOX,
          ...withResolver(
            "ip link set lo up",
            "ip address add fdaa::2 dev lo nodad",
            "ip address add fdaa::3 dev lo nodad",
          ),
          ...runtime,
          bundleOf("tests/e2e/transports/dns_program.ts"),
        ], { cwd: resolverFiles(), encoding: "utf8", timeout: 60_000 });
        assertEquals({ status, stderr }, { status: 0, stderr: "" });
      },
    );
  }

  it(
    "bootstrap a group, add a fourth member, and replace one that returns with an empty disk and another IP address",
    { skip },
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
        await pods[1]?.kill();
        start(1);
        await expectIds(1, 5, 3, 4);
      } finally {
        await Promise.all(pods.map(({ kill }) => kill()));
      }
    },
  );
});
