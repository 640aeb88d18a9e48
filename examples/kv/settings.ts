/**
 * One schema defines the flags, the environment variables and the help. The
 * setting `raftListen` is `--raft-listen` and `BALSA_RAFT_LISTEN`.
 */
import { readFileSync } from "node:fs";
import process from "node:process";
import { parseArgs } from "node:util";
import { splitList } from "@balsa/raft";
import * as z from "zod";
import { unquote } from "./tokens.ts";

const count = z.string().regex(/^\d+$/, "expected a number").transform(Number);
const address = z.string().refine(
  (text) => /^[^/]+:\d+$/.test(text) && URL.canParse(`http://${text}`),
  "expected HOST:PORT",
);
const toggle = z.union([z.boolean(), z.stringbool()]).default(false);
const time = z.string().regex(/^\d+(m?s)?$/, "expected a time: 500ms or 5s")
  .transform((text) => parseInt(text) * (/\ds$/.test(text) ? 1000 : 1));
/** Becomes the file's content. An empty file must not switch off a protection. */
const file = z.string().transform((path) => readFileSync(path, "utf8").trim())
  .pipe(z.string().min(1, "the file is empty"));
const token = file.transform(unquote).pipe(
  z.string().refine((text) => !text.includes("\0"), {
    error: "the file is not UTF-8 text",
    abort: true,
  }).regex(
    /^[\w.~+/-]{8,}=*$/,
    "expected one line of 8 or more base64 characters",
  ),
);
const members = z.string().transform((list) =>
  splitList(list).map((member) => {
    const [, id, address = member] = /^(\d+)=(.+)$/.exec(member) ?? [];
    return id === undefined ? address : { id: Number(id), address };
  })
);

const schema = z.object({
  id: count.optional().describe("id of this member (chosen by the cluster)"),
  http: address.default("127.0.0.1:8001").describe("address for clients"),
  advertise: address.optional().describe("--http as clients reach it"),
  nodeHttp: toggle.describe("serve clients with node:http on Deno or Bun"),
  raft: z.string().default("127.0.0.1:9001").describe("`address` for peers"),
  raftListen: address.optional().describe("where to listen, if not at --raft"),
  members: members.optional().describe("all Raft addresses: [ID=]ADDRESS,…"),
  expect: count.optional().describe("cluster size, if --members is a DNS name"),
  join: toggle.describe("join a running cluster, and never bootstrap one"),
  data: z.string().min(1, "it is empty").default("data").describe(
    "data directory",
  ),
  deployment: z.string().default("kv").describe("name of the cluster"),
  storage: z.enum(["wal", "sqlite", "deno-kv"]).default("wal")
    .describe("wal, sqlite or deno-kv"),
  transport: z.enum(["tcp", "http", "websocket"]).default("tcp")
    .describe("tcp, http (HTTP/2) or websocket (with ws:// addresses)"),

  secretFile: file.optional().describe("secret that the members share"),
  tlsCert: file.optional().describe("Raft certificate"),
  tlsKey: file.optional().describe("private key of --tls-cert"),
  tlsCa: file.optional().describe("CA of the members' certificates"),
  tokenFile: token.optional().describe("bearer token of clients"),
  adminTokenFile: token.optional().describe("bearer token of operators"),
  insecure: toggle.describe("trust everyone if there is no secret or token"),

  timeout: time.default(5000).describe("ms that a request waits for a quorum"),
  electionTimeout: time.default(1_000).describe("ms before followers campaign"),
  leaseReads: toggle.describe("let the leader serve ?consistency=lease alone"),
  history: count.optional().describe("changes to keep for watches"),
  snapshotEntries: count.optional().describe("log entries between snapshots"),
  snapshotTrailing: count.optional().describe("entries kept after a snapshot"),
  segmentBytes: count.optional().describe("size of each write-ahead log file"),
  drain: time.optional().describe("how long to keep serving after SIGTERM"),
  exitWithStdin: toggle.describe("shut down when standard input ends"),
}).refine(({ tlsCa, tlsCert, tlsKey, transport }) => {
  const given = [tlsCa, tlsCert, tlsKey].filter(Boolean).length;
  return given === 0 || given === 3 && transport !== "websocket";
}, "TLS needs --tls-cert, --tls-key and --tls-ca, and excludes websocket");

export type Settings = z.output<typeof schema>;

const FLAGS = Object.entries(schema.shape).map(([setting, type]) => ({
  setting,
  name: toFlagName(setting),
  help: type.description,
  fallback: type.safeParse(undefined).data,
}));

/** Exits after `--help`, and with code 2 if the command line is wrong. */
export function readCommandLine(): { command: string; settings: Settings } {
  if (process.argv.includes("--help")) {
    console.log("Usage: kv [FLAGS]        start three members on this host");
    console.log("       kv serve [FLAGS]  run one member\n");
    for (const { fallback, help, name } of FLAGS) {
      const suffix = fallback ? ` (default: ${fallback})` : "";
      console.log(`--${name.padEnd(19)}${help}${suffix}`);
    }
    process.exit(0);
  }
  try {
    const { positionals, values } = parseArgs({
      allowPositionals: true,
      options: Object.fromEntries(FLAGS.map(({ fallback, name }) => [name, {
        type: fallback === false ? "boolean" : "string",
      }])),
    });
    const command = positionals.join(" ");
    if (command !== "" && command !== "serve") {
      throw new Error(`Unknown command "${command}"`);
    }
    const given = FLAGS.map(({ name, setting }) => {
      const variable = `BALSA_${name.toUpperCase().replaceAll("-", "_")}`;
      const value = values[name] ?? process.env[variable];
      // Stored data depends on these two, so the library refuses their slips.
      const isExact = name === "data" || name === "deployment";
      if (isExact || typeof value !== "string") return [setting, value];
      if (/^["']/.test(value)) throw new Error(`--${name} includes its quotes`);
      return [setting, value.trim()];
    });
    return { command, settings: schema.parse(Object.fromEntries(given)) };
  } catch (error) {
    console.error(`${explain(error as Error)}\nSee --help for all flags.`);
    process.exit(2);
  }
}

function toFlagName(setting: PropertyKey): string {
  return String(setting).replace(/[A-Z]/g, "-$&").toLowerCase();
}

function explain(error: Error): string {
  // Only the errors of `parseArgs` have a code, and advice that does not apply.
  if ("code" in error) return error.message.split(". ")[0] ?? "";
  if (!(error instanceof z.ZodError)) return error.message;
  return error.issues.map(({ message, path: [setting] }) =>
    setting === undefined ? message : `--${toFlagName(setting)}: ${message}`
  ).join("\n");
}
