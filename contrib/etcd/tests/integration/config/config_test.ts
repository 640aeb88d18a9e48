import { assertEquals, assertNotEquals, assertThrows } from "@std/assert";
import { writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { before, describe, it } from "node:test";
import { EXIT, ExitError } from "../../../../../src/cli/exit.ts";
import { PROGRAM } from "../../../server/program.ts";
import { readServeConfig } from "../../../config/config.ts";
import type { ConfigSources } from "../../../config/sources.ts";
import { REQUEST_LIMIT } from "../../../etcd/limits.ts";
import { temporaryDirectory } from "../../../../../tests/support/temporary_directory.ts";

const MEMBERS = "1=127.0.0.1:9001,2=127.0.0.1:9002,3=127.0.0.1:9003";

function sources(
  flags: Record<string, string>,
  env: Record<string, string> = {},
): ConfigSources {
  return { flags: new Map(Object.entries(flags)), env };
}

function assertUsage(read: () => unknown, message: string): void {
  const error = assertThrows(read, ExitError, message);
  assertEquals(error.exitCode, EXIT.usage);
}

const DEFAULTS = {
  transport: "tcp",
  timeout: 5_000,
  "election-timeout": 1_000,
  deployment: "etcd",
  etcd: { host: "127.0.0.1", port: 2379 },
  "snapshot-entries": 100_000,
  "snapshot-trailing": 10_000,
  history: 10_000,
  "history-bytes": 2 ** 28,
  "etcd-max-request-bytes": REQUEST_LIMIT.default,
  "etcd-progress-ms": 5_000,
  "segment-bytes": 64 << 20,
  "log-format": "text",
  "log-level": "info",
} as const;

describe("readServeConfig()", () => {
  it("shows the placeholder and the default of a setting in the help", () => {
    const flags = PROGRAM.sections["Server"]?.["serve"]?.flags ?? [];
    const drain = flags.find(({ name }) => name === "drain");
    assertEquals([drain?.value, drain?.help.slice(-5)], ["TIME", " (1s)"]);
  });

  it("accepts the examples in the help", () => {
    for (
      const example of PROGRAM.sections["Server"]?.["serve"]?.examples ?? []
    ) {
      const words = example.split(" ");
      const flags = words.flatMap((word, at) =>
        at % 2 === 0 ? [[word.replace("--", ""), words[at + 1] ?? ""]] : []
      );
      assertNotEquals(flags.length, 0);
      readServeConfig(sources(Object.fromEntries(flags)));
    }
  });

  it("derives all defaults from the id and the members", () => {
    assertEquals(readServeConfig(sources({ id: "2", members: MEMBERS })), {
      id: 2,
      members: [
        { id: 1, address: "127.0.0.1:9001" },
        { id: 2, address: "127.0.0.1:9002" },
        { id: 3, address: "127.0.0.1:9003" },
      ],
      http: { host: "127.0.0.1", port: 8002 },
      raft: "127.0.0.1:9002",
      insecure: false,
      moved: false,
      data: join("etcd-data", "member-2"),
      ...DEFAULTS,
      join: false,
      "autopilot-dry-run": false,
      "drain": 1_000,
      "exit-with-stdin": false,
    });
  });

  it("reads every setting from the environment", () => {
    const config = readServeConfig(
      sources(
        {},
        {
          BALSA_ID: "7",
          BALSA_MEMBERS: "7=[::1]:9007,3=node-3.example:9003",
          BALSA_HTTP: "0.0.0.0:0",
          BALSA_ADVERTISE: "node-7.example:80",
          BALSA_HOST_NAMES: "kv.example,other",
          BALSA_RAFT: "[::1]:9007",
          BALSA_RAFT_LISTEN: "0.0.0.0:9001",
          BALSA_MOVED: "true",
          BALSA_RECHECK: "57",
          BALSA_DATA: "/srv/kv",
          BALSA_TRANSPORT: "http",
          BALSA_TIMEOUT: "250ms",
          BALSA_DEPLOYMENT: "orders",
          BALSA_SNAPSHOT_ENTRIES: "500",
          BALSA_SNAPSHOT_TRAILING: "0",
          BALSA_SEGMENT_BYTES: "65536",
          BALSA_LOG_FORMAT: "json",
          BALSA_LOG_LEVEL: "warn",
          BALSA_JOIN: "true",
          BALSA_AUTOPILOT: "5",
          BALSA_AUTOPILOT_AFTER: "90m",
          BALSA_AUTOPILOT_KEEP: "6,7",
          BALSA_AUTOPILOT_DRY_RUN: "true",
          BALSA_DRAIN: "0",
          BALSA_ETCD: "[::1]:2379",
          BALSA_ETCD_ADVERTISE: "node-7.example:12379",
          BALSA_EXIT_WITH_STDIN: "true",
        },
      ),
    );
    assertEquals(config, {
      ...DEFAULTS,
      id: 7,
      members: [
        { id: 3, address: "node-3.example:9003" },
        { id: 7, address: "[::1]:9007" },
      ],
      http: { host: "0.0.0.0", port: 0 },
      etcd: { host: "::1", port: 2379 },
      "etcd-advertise": "node-7.example:12379",
      advertise: "node-7.example:80",
      "host-names": ["kv.example", "other"],
      raft: "[::1]:9007",
      "raft-listen": "0.0.0.0:9001",
      insecure: false,
      moved: true,
      recheck: 57,
      data: "/srv/kv",
      transport: "http",
      "timeout": 250,
      deployment: "orders",
      "snapshot-entries": 500,
      "snapshot-trailing": 0,
      "segment-bytes": 65_536,
      "log-format": "json",
      "log-level": "warn",
      join: true,
      autopilot: 5,
      "autopilot-after": 5_400_000,
      "autopilot-keep": [6, 7],
      "autopilot-dry-run": true,
      "drain": 0,
      "exit-with-stdin": true,
    });
  });

  it("reads a number or manual in --history", () => {
    const flags = { id: "1", members: MEMBERS, etcd: "127.0.0.1:2379" };
    const read = (history: string) =>
      readServeConfig(sources({ ...flags, history })).history;
    assertEquals([read("50"), read("manual")], [50, "manual"]);
    assertUsage(() => read("all"), "at least 1, or manual");
  });

  it("reads sizes with units, and refuses one whose unit was forgotten", () => {
    const read = (size: string) =>
      readServeConfig(
        sources({ id: "1", members: MEMBERS, "max-store-bytes": size }),
      )["max-store-bytes"];
    assertEquals(
      ["8GiB", "1.5MiB", "2048KiB", "3000000"].map(read),
      [2 ** 33, 3 * 2 ** 19, 2 ** 21, 3_000_000],
    );
    for (const size of ["8", "2048", "8GB", "2000000.5", "MiB"]) {
      assertUsage(() => read(size), "a size of at least 1MiB (KiB, MiB or GiB");
    }
  });

  it("refuses a data directory with a slip, also an empty one", () => {
    for (
      const [BALSA_DATA, cause] of [
        ['"/volume"', "includes its quotes"],
        ["/volume\r", "carriage return"],
        ["~/volume", "no shell has expanded"],
        ["", "it is empty"],
      ] as const
    ) {
      const given = sources({ id: "1", members: MEMBERS }, { BALSA_DATA });
      assertUsage(() => readServeConfig(given), cause);
    }
  });

  it("treats an empty variable as unset", () => {
    const config = readServeConfig(
      sources({ id: "1", members: MEMBERS }, { BALSA_TIMEOUT: "" }),
    );
    assertEquals(config.timeout, 5_000);
  });

  const times: readonly [string, number][] = [
    ["2s", 2_000],
    ["750ms", 750],
    ["1m", 60_000],
    ["1500", 1_500],
  ];
  for (const [text, timeoutMs] of times) {
    it(`reads --timeout ${text} as ${timeoutMs} ms`, () => {
      const flags = { id: "1", members: MEMBERS, timeout: text };
      assertEquals(readServeConfig(sources(flags)).timeout, timeoutMs);
    });
  }

  const missing: readonly [Record<string, string>, string][] = [
    [{ members: MEMBERS }, "a list with ids needs --id"],
    [{ members: "a:1" }, "--raft (or BALSA_RAFT) is missing"],
    [{ raft: "a:1" }, "--members (or BALSA_MEMBERS) is missing, and"],
    [{ members: "a:1,b:1,a:01" }, '"a:1" appears twice'],
    [{ members: "a:1,0.0.0.0:1" }, "not 0.0.0.0"],
    [{ members: "a:1,b:1", expect: "2" }, "has 2 addresses, expected one DNS"],
    [{ raft: "a:1", expect: "2" }, "has 0 addresses"],
    [{ members: "a:1", expect: "0" }, 'Cannot use --expect: it is "0"'],
    [{ id: "1", members: "a:1" }, "for a list without ids, leave out --id"],
    [{ id: "1", expect: "3" }, "Cannot use --expect with --id"],
    [{ id: "1" }, "--members (or BALSA_MEMBERS) is missing"],
    [{ id: "4", members: MEMBERS }, "does not contain this member (--id 4)"],
  ];
  for (const [flags, message] of missing) {
    it(`reports: ${message}`, () => {
      const all = { data: join(tmpdir(), "balsa-absent"), ...flags };
      assertUsage(() => readServeConfig(sources(all)), message);
    });
  }

  it("does not require --members if the member has data", () => {
    const config = readServeConfig(sources({ id: "1", data: tmpdir() }));
    assertEquals(config.raft, undefined);
    assertEquals(config.members, []);
  });

  it("accepts plain member addresses if --id is omitted", () => {
    const flags = { raft: "b:1", members: "a:1,b:1" };
    const { data, http, id, members, raft } = readServeConfig(sources(flags));
    assertEquals(
      [id, raft, members, http.port, data],
      [undefined, "b:1", ["a:1", "b:1"], 8001, join("etcd-data", "member")],
    );
  });

  it("serves only local clients by default, even with a public Raft address", () => {
    const flags = { raft: "192.0.2.1:1", members: "192.0.2.1:1" };
    const { etcd, http } = readServeConfig(sources(flags));
    assertEquals([etcd.host, http.host], ["127.0.0.1", "127.0.0.1"]);
  });

  it("treats --members as a DNS name if --expect is set", () => {
    const env = { BALSA_MEMBERS: "kv:9001", BALSA_EXPECT: "3" };
    const { members } = readServeConfig(sources({ raft: "kv-1.kv:9001" }, env));
    assertEquals(members, { dns: "kv:9001", expect: 3 });
  });

  for (const host of ["0.0.0.0", "[::]", "0", "[::ffff:0.0.0.0]"]) {
    it(`requires a reachable address in --advertise for --http ${host}:8001`, () => {
      const flags = { id: "1", members: MEMBERS, http: `${host}:8001` };
      assertUsage(
        () => readServeConfig(sources(flags)),
        `Cannot use --http ${host}:8001 without --advertise`,
      );
      assertUsage(
        () => readServeConfig(sources({ ...flags, advertise: flags.http })),
        "Cannot use --advertise",
      );
      const advertise = "kv-1.example:80";
      const config = readServeConfig(sources({ ...flags, advertise }));
      assertEquals(config.advertise, advertise);
    });

    it(`refuses ${host} as the address of a member`, () => {
      const members = `1=${host}:9001`;
      assertUsage(
        () => readServeConfig(sources({ id: "1", members })),
        "Cannot use --members",
      );
    });
  }

  const wrong: readonly [Record<string, string>, string][] = [
    [{ id: "0" }, `Cannot use --id: it is "0", expected`],
    [{ id: "-1" }, `Cannot use --id: it is "-1"`],
    [{ id: "1.5" }, `Cannot use --id: it is "1.5"`],
    [{ id: "one" }, `Cannot use --id: it is "one"`],
    [{ id: "9007199254740993" }, "Cannot use --id"],
    [{ recheck: "0" }, "Cannot use --recheck"],
    [{ etcd: "2379" }, "Cannot use --etcd"],
    [{ members: "" }, "Cannot use --members"],
    [{ members: "1" }, "Cannot use --members"],
    [{ members: "1=127.0.0.1" }, "Cannot use --members"],
    [{ members: "1=127.0.0.1:0" }, "Cannot use --members"],
    [{ members: "1=127.0.0.1:65536" }, "Cannot use --members"],
    [{ members: "0=127.0.0.1:9001" }, "Cannot use --members"],
    [{ members: `,${MEMBERS}` }, "Cannot use --members"],
    [{ members: `${MEMBERS},1=h:1` }, "id 1 appears twice"],
    [
      { members: `${MEMBERS},4=127.0.0.1:9001` },
      `members 1 and 4 share the address "127.0.0.1:9001"`,
    ],
    [{ raft: "127.0.0.1:9002" }, `--members has member 1 at`],
    [{ raft: "9001" }, "Cannot use --raft"],
    [{ "raft-listen": "9001" }, "Cannot use --raft-listen"],
    [{ "http-tls-cert": "a" }, "--http-tls-cert without --http-tls-key"],
    [{ "tls-ca": "a", "tls-key": "a" }, "--tls-key without --tls-cert"],
    [{ "member-names": "a" }, "--member-names without --tls-cert"],
    [{ "member-names": "a:1" }, "without ports"],
    [{ "client-ca": "a" }, "--client-ca without --http-tls-cert"],
    [
      { "etcd-max-request-bytes": "10485761" },
      `to ${REQUEST_LIMIT.highest / 2 ** 20}MiB`,
    ],
    [{ "autopilot-keep": "4" }, "--autopilot-keep without --autopilot"],
    [{ "autopilot-after": "10m" }, "--autopilot-after without --autopilot"],
    [
      { "autopilot-dry-run": "true" },
      "--autopilot-dry-run without --autopilot",
    ],
    [{ "raft-listen": "0.0.0.0:0" }, "Cannot use --raft-listen"],
    [{ http: "8001" }, `Cannot use --http: it is "8001", expected HOST:PORT`],
    [{ http: "http://127.0.0.1:8001" }, "Cannot use --http"],
    [{ http: "127.0.0.1:99999" }, "Cannot use --http"],
    [{ http: "::1:8001" }, "Cannot use --http"],
    [{ advertise: "h:0" }, "Cannot use --advertise"],
    [{ advertise: "\ud800:80" }, "Cannot use --advertise"],
    [{ advertise: "10.0.0.400:80" }, "Cannot use --advertise"],
    [{ advertise: "kv?a:80" }, "Cannot use --advertise"],
    [{ raft: "%:9001" }, "Cannot use --raft"],
    [{ "host-names": "a:80" }, "Cannot use --host-names"],
    [{ data: "" }, "Cannot use --data"],
    [
      { transport: "udp" },
      `--transport: it is "udp", expected one of tcp, http, websocket`,
    ],
    [{ timeout: "soon" }, `Cannot use --timeout: it is "soon"`],
    [{ timeout: "5" }, `Cannot use --timeout: it is "5", expected a time`],
    [{ timeout: "11m" }, "Cannot use --timeout"],
    [{ "election-timeout": "199ms" }, "expected a time from 200ms to 5s"],
    [{ "snapshot-entries": "0" }, "Cannot use --snapshot-entries"],
    [{ "snapshot-trailing": "-1" }, "Cannot use --snapshot-trailing"],
    [{ "segment-bytes": "100" }, "expected a size from 4KiB"],
    [{ "log-format": "xml" }, "expected text or json"],
    [{ "log-level": "debug" }, "expected one of error, warn, info"],
    [{ deployment: "two words" }, "Cannot use --deployment"],
    [{ "exit-with-stdin": "perhaps" }, "Cannot use --exit-with-stdin"],
  ];
  for (const [flags, message] of wrong) {
    it(`refuses ${JSON.stringify(flags)} and names the flag`, () => {
      const all = { id: "1", members: MEMBERS, ...flags };
      assertUsage(() => readServeConfig(sources(all)), message);
    });
  }

  it("names the variable that contains a wrong setting", () => {
    assertUsage(
      () =>
        readServeConfig(
          sources({ id: "1", members: MEMBERS }, { BALSA_HTTP: "nowhere" }),
        ),
      `Cannot use --http from BALSA_HTTP: it is "nowhere", expected HOST:PORT`,
    );
  });
});

describe("the configuration file", () => {
  let directory = "";
  before(() => {
    directory = temporaryDirectory();
  });

  function file(contents: unknown): string {
    const path = join(directory, "kv.json");
    const text = typeof contents === "string"
      ? contents
      : JSON.stringify(contents);
    writeFileSync(path, text);
    return path;
  }

  it("may have a byte order mark, but must be UTF-8", () => {
    const config = file('\ufeff{"id": 2}');
    const read = () => readServeConfig(sources({ members: MEMBERS, config }));
    assertEquals(read().id, 2);
    writeFileSync(config, '\ufeff{"id": 2}', "utf16le");
    assertUsage(read, "is not UTF-8 text");
  });

  it("accepts a list of addresses", () => {
    const members = ["b:1", "a:1"];
    const config = file({ raft: "a:1", members });
    assertEquals(readServeConfig(sources({ config })).members, members);
  });

  it("accepts JSON numbers, booleans and member objects", () => {
    const config = file({
      id: 3,
      members: { 1: "a:1", 3: "c:3" },
      timeout: 400,
      "exit-with-stdin": true,
    });
    const read = readServeConfig(sources({ config }));
    assertEquals(read.id, 3);
    assertEquals(read.members, [
      { id: 1, address: "a:1" },
      { id: 3, address: "c:3" },
    ]);
    assertEquals(read.timeout, 400);
    assertEquals(read["exit-with-stdin"], true);
  });

  it("is overridden by environment variables, and both are overridden by flags", () => {
    const config = file({
      id: 1,
      members: MEMBERS,
      data: "file",
      timeout: "1s",
      deployment: "file",
    });
    const read = readServeConfig(
      sources(
        { data: "flag" },
        { BALSA_CONFIG: config, BALSA_DATA: "env", BALSA_TIMEOUT: "2s" },
      ),
    );
    assertEquals(read.data, "flag");
    assertEquals(read.timeout, 2_000);
    assertEquals(read.deployment, "file");
  });

  const wrong: readonly [string, unknown, string][] = [
    ["is not JSON", "{", "Cannot read the configuration file"],
    ["is not an object", [1], "it must contain one JSON object"],
    ["repeats a setting", `{"id": 1, "id": 2}`, `"id" is repeated`],
    ["has an unknown setting", { idd: 1 }, `unknown setting "idd"`],
    [
      "names another configuration file",
      { config: "x" },
      `unknown setting "config"`,
    ],
    ["has a wrong value", { id: true }, "kv.json: it is true, expected"],
    ["has hostile keys", `{"__proto__": 1}`, `unknown setting "__proto__"`],
  ];
  for (const [what, contents, message] of wrong) {
    it(`is refused if it ${what}`, () => {
      const config = file(contents);
      assertUsage(
        () => readServeConfig(sources({ members: MEMBERS, config })),
        message,
      );
    });
  }

  it("is refused if it does not exist", () => {
    assertUsage(
      () => readServeConfig(sources({ config: join(directory, "absent") })),
      "Cannot read the configuration file",
    );
  });
});
