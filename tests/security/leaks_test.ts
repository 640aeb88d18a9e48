/**
 * Puts a credential where people put it by mistake, and looks for it in
 * everything that the failure prints.
 */
import { assert, assertRejects } from "@std/assert";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { inspect } from "node:util";
import { KvClient } from "../../contrib/etcd/client/mod.ts";
import { readCredentials } from "../../contrib/etcd/server/credentials.ts";
import { SERVE } from "../../contrib/etcd/config/settings.ts";
import { readSettings } from "../../contrib/etcd/config/sources.ts";
import { adminApp } from "../../src/admin/mod.ts";
import { startMember } from "../../src/service/mod.ts";
import { MemoryStorage } from "../../storage/memory.ts";
import { fetchBackup } from "../../storage/tools/fetch_backup.ts";
import { WebSocketTransport } from "../../transports/websocket/mod.ts";
import { balsa } from "../cli/run.ts";
import { Journal } from "../host/support/machines.ts";
import { CA } from "../support/certificates.ts";
import { RecordingLogger } from "../support/logger.ts";
import { temporaryDirectory } from "../support/temporary_directory.ts";
import { until } from "../support/waiting.ts";

/** Repeated, so that an excerpt of the secret is found too. */
const MARK = "c0ffee";
const SECRET = MARK.repeat(8);
/** The content of a token file during a rotation. */
const TWO_LINES = `${SECRET}\n${SECRET}`;
const KEY = `-----BEGIN PRIVATE KEY-----\n${SECRET}\n-----END PRIVATE KEY-----`;
const NOBODY = "127.0.0.1:1";
const URLS = [
  `http://me:${SECRET}@${NOBODY}/?a`,
  `https://me:${SECRET}@${NOBODY}`,
  `wss://me:${SECRET}@${NOBODY}`,
  `me:${SECRET}@${NOBODY}`,
];
const QUERY = `http://${NOBODY}/?token=${SECRET}`;

const directory = temporaryDirectory();
const damaged = join(directory, "damaged");
writeFileSync(damaged, `${SECRET}\n${KEY}`);

/** Starts a member with options that the compiler may refuse. */
const start = (options: object) =>
  startMember({
    id: 1,
    members: [NOBODY],
    storage: new MemoryStorage(),
    machine: new Journal(),
    ...options,
  });

const read = (options: object) =>
  new KvClient({ endpoints: [`http://${NOBODY}`], failFast: true, ...options })
    .get("key");

const download = (options: object) =>
  fetchBackup({
    url: `http://${NOBODY}`,
    file: join(directory, "backup"),
    ...options,
  });

function assertHidden(output: unknown): void {
  const text = inspect(output, { depth: 10, maxStringLength: null });
  assert(!text.includes(MARK) && !text.includes("balsa-token"), text);
}

function hides<T>(
  name: string,
  mistakes: readonly T[],
  attempt: (mistake: T) => unknown,
): void {
  for (const [at, mistake] of mistakes.entries()) {
    it(`${name}, mistake ${at + 1}`, async () => {
      assertHidden(await assertRejects(async () => await attempt(mistake)));
    });
  }
}

describe("A credential appears in no error or cause of", () => {
  hides("startMember()", [
    { secret: MARK },
    { secret: [SECRET, SECRET, SECRET] },
    { secret: { SECRET } },
    { secrets: SECRET },
    { tcp: SECRET },
    { tcp: { tls: KEY } },
    { tcp: { tls: { ca: CA, cert: CA, key: KEY } } },
    { tcp: { tls: { ca: KEY, cert: KEY, key: CA } } },
    { tcp: { tls: { ca: CA, cert: CA, key: SECRET } } },
    { admin: SECRET },
    { admin: { listen: NOBODY, token: TWO_LINES } },
    ...URLS.map((url) => ({ members: [url] })),
  ], start);

  hides("KvClient", [
    { token: SECRET },
    { token: TWO_LINES },
    { token: () => TWO_LINES },
    { token: [SECRET] },
    ...[...URLS, QUERY].map((url) => ({ endpoints: [url] })),
  ], read);

  hides("fetchBackup()", [
    { headers: `Bearer ${SECRET}` },
    { headers: { authorization: `Bearer ${TWO_LINES}` } },
    { url: `https://${NOBODY}`, ca: CA, cert: CA, key: KEY },
    ...[...URLS, QUERY].map((url) => ({ url })),
  ], download);

  hides("the server's credential files", [
    { "token-file": SECRET },
    { "token-file": damaged },
    { "secret-file": SECRET },
    { "secret-file": damaged },
    { "tls-cert": damaged, "tls-key": KEY },
    { "tls-cert": damaged, "tls-key": damaged },
  ], (files) => readCredentials(files, () => {}));

  hides("the server's settings", [
    { BALSA_CONFIG: damaged },
    ...URLS.map((url) => ({ BALSA_MEMBERS: url })),
  ], (env) => readSettings(SERVE, { env, flags: new Map() }));

  hides("the CLI", [
    ["--token", SECRET],
    [`--token=${SECRET}`],
    ["--token-file", SECRET],
    ["--token-file", damaged],
    ["--cert", damaged, `--cert-key=${KEY}`],
    ...[...URLS, QUERY].map((url) => ["--endpoint", url]),
  ], async (args) => {
    const endpoint = args[0] === "--endpoint"
      ? []
      : [`--endpoint=https://${NOBODY}`];
    const { code, err, out } = await balsa("status", ...endpoint, ...args);
    if (code !== 0) throw new Error(out + err);
  });
});

describe("A member's log, metrics and admin responses", () => {
  it("show no credential, even if `connect` quotes its URL", async () => {
    const log = new RecordingLogger();
    const member = await start({
      log,
      members: ["ws://a.example", "ws://b.example"],
      transport: new WebSocketTransport({
        secret: SECRET,
        connect: (url) => Promise.reject(new Error(`No route: ${url} ${url}`)),
      }),
    });
    try {
      await until(() => log.lines.some((line) => line.includes("No route")));
      const app = adminApp(member, { token: SECRET, timeoutMs: 1 });
      for (const route of ["explain", "members", "none", "metrics"]) {
        for (const token of [`${SECRET}-wrong`, SECRET]) {
          const response = await app.request(`/${route}`, {
            headers: { authorization: `Bearer ${token}` },
          });
          assertHidden([await response.text(), ...response.headers]);
        }
      }
      assertHidden(log.lines);
    } finally {
      await member.stop();
    }
  });
});
