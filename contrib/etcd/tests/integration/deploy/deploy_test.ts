/**
 * Checks that the deployment recipes are safe and that their numbers fit.
 * ../../verify/docs/pages_test.ts runs them.
 */
import { globSync, readFileSync } from "node:fs";
import { it } from "node:test";
import { assert, assertEquals, assertExists } from "@std/assert";
import { readServeConfig, type ServeConfig } from "../../../config/config.ts";
import { PROGRAM } from "../../../server/program.ts";
import { BALSA } from "../../../../../src/cli/commands.ts";
import { parseCommand } from "../../../../../src/cli/program.ts";

/** How long a member may take to stop after `--drain` and `--timeout`. */
const STOP_MS = 15_000;

/** Reads the settings of one member from a file, as the program does. */
function configIn(text: string, env: Record<string, string>): ServeConfig {
  const args = [...text.matchAll(/^ +(?:- )?(--\S+)/gm)].map(([, flag]) =>
    `${flag}`.replaceAll("$(POD)", "kv-0")
  );
  assert(args.length > 0);
  const parsed = parseCommand(PROGRAM, ["serve", ...args], () => {});
  return readServeConfig({ flags: new Map(parsed?.given), env });
}

/** The settings that come from the environment. */
const OWN = {
  BALSA_RAFT: "10.0.0.1:9001",
  BALSA_MEMBERS: "10.0.0.1:9001,10.0.0.2:9001,10.0.0.3:9001",
  BALSA_ADVERTISE: "10.0.0.1:8000",
};

/** The files, and where they set the time that a member gets to stop. */
const files = {
  "compose.yaml": /stop_grace_period: (\d+)s/,
  "kubernetes.yaml": /terminationGracePeriodSeconds: (\d+)/,
  "kv.service": /TimeoutStopSec=(\d+)s/,
};

for (const [name, grace] of Object.entries(files)) {
  it(`contrib/etcd/deploy/${name} gives a member enough time to stop`, () => {
    const text = readFileSync(`contrib/etcd/deploy/${name}`, "utf8");
    const seconds = Number(grace.exec(text)?.[1]);
    const { drain, timeout } = configIn(text, OWN);
    assert(seconds * 1_000 >= drain + timeout + STOP_MS, `${seconds}`);
  });
}

for (const name of Object.keys(files)) {
  it(`contrib/etcd/deploy/${name} authenticates and encrypts all ports`, () => {
    const text = readFileSync(`contrib/etcd/deploy/${name}`, "utf8");
    const guide = readFileSync("contrib/etcd/docs/deployment.md", "utf8");
    const [, BALSA_MEMBER_NAMES = ""] =
      /^BALSA_MEMBER_NAMES=(.*)/m.exec(guide) ?? [];
    const config = configIn(text, {
      ...OWN,
      ...name === "kv.service" && { BALSA_MEMBER_NAMES },
    });
    const needed = [
      "tls-cert",
      "member-names",
      "http-tls-cert",
      "token-file",
      "admin-token-file",
    ] as const;
    for (const flag of needed) assertExists(config[flag], flag);
    assert(!config.insecure);
    assertEquals(config.etcd, { host: "0.0.0.0", port: 2379 });
    assertEquals(
      text.match(
        /ports: \[(?:.*, )?"(?!127\.0\.0\.1:)|NodePort|LoadBalancer|hostPort|hostNetwork/,
      ),
      null,
    );
  });
}

const MISTAKES = {
  "plain HTTP over a network": /http:\/\/10\./,
  "a token in a command's arguments": /Bearer \$|--user \w+:/,
  "a credential file that others can read": /^ *openssl rand .*>/m,
  // `deno task example` sets this token, and listens only on loopback.
  "a fixed credential": /(SECRET|TOKEN)=(?!local-token )\w/,
  "an exposed port without authentication":
    /balsa-etcd serve(?=.* --(http|etcd) (?!127\.))(?!.*--(token-file|client-ca))/,
  "an exposed port without TLS":
    /balsa-etcd serve(?=.* --(http|etcd) (?!127\.))(?!.*--http-tls-cert)/,
};

it("the deployment pages show no unsafe commands", () => {
  const pages = globSync([
    "docs/{deployment,getting-started,runbooks}/*.md",
    "contrib/etcd/docs/*.md",
    "{contrib/etcd,examples/*}/README.md",
  ]);
  assert(pages.includes("contrib/etcd/docs/running.md"));
  for (const path of pages) {
    const text = readFileSync(path, "utf8").replaceAll("\\\n", "");
    for (const [mistake, pattern] of Object.entries(MISTAKES)) {
      assert(!pattern.test(text), `${path} shows ${mistake}`);
    }
  }
});

it("contrib/etcd/deploy/kubernetes.yaml expects all replicas at the name of its headless service", () => {
  const text = readFileSync("contrib/etcd/deploy/kubernetes.yaml", "utf8");
  const service = /serviceName: (\S+)/.exec(text)?.[1];
  const expect = Number(/replicas: (\d+)/.exec(text)?.[1]);
  const { members, raft } = configIn(text, {});
  assertEquals(members, { dns: `${service}:9001`, expect });
  assertEquals(raft, `kv-0.${service}:9001`);
});

it("contrib/etcd/deploy/recovery.yaml has valid commands", () => {
  const text = readFileSync("contrib/etcd/deploy/recovery.yaml", "utf8");
  const lines = [...text.matchAll(/args: \[(\S+), (.*)\]/g)];
  const names = ["inspect", "force-new-cluster", "restore"];
  assertEquals(lines.map(([, name]) => name), names);
  assert(text.includes("command: [/usr/bin/balsa]"));
  for (const [, name = "", rest = ""] of lines) {
    assertExists(parseCommand(BALSA, [name, ...rest.split(", ")], () => {}));
  }
});

it("the image's build context excludes private keys, data and build output", () => {
  const ignored = readFileSync(".gitignore", "utf8").split("\n")
    .filter((line) => line !== "" && !line.startsWith("#"));
  assert(ignored.includes("secrets/"));
  const excluded = readFileSync(".dockerignore", "utf8").split("\n");
  for (const folder of ignored) {
    assert(excluded.includes(`**/${folder.replace(/\/$/, "")}`), folder);
  }
});
