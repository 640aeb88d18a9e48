/**
 * Puts a credential where people put it by mistake, and looks for it in
 * everything that the failure prints.
 */
import { join } from "node:path";
import { describe, it } from "node:test";
import { adminApp } from "../../../src/admin/mod.ts";
import { startMember } from "../../../src/member/mod.ts";
import { fetchBackup } from "../../../src/recovery/backup/fetch_backup.ts";
import { MemoryStorage } from "../../../storage/memory.ts";
import { WebSocketTransport } from "../../../transports/websocket/mod.ts";
import { CA } from "../../support/certificates.ts";
import { balsa } from "../../support/cli/run.ts";
import { Journal } from "../../support/host/machines.ts";
import { RecordingLogger } from "../../support/logger.ts";
import {
  assertHidden,
  damaged,
  directory,
  hides,
  KEY,
  MARK,
  NOBODY,
  QUERY,
  SECRET,
  TWO_LINES,
  URLS,
} from "../../support/member/leak_checks.ts";
import { until } from "../../support/waiting.ts";

/** Starts a member with options that the compiler may refuse. */
const start = (options: object) =>
  startMember({
    id: 1,
    members: [NOBODY],
    storage: new MemoryStorage(),
    machine: new Journal(),
    ...options,
  });

const download = (options: object) =>
  fetchBackup({
    url: `http://${NOBODY}`,
    file: join(directory, "backup"),
    ...options,
  });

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

  hides("fetchBackup()", [
    { headers: `Bearer ${SECRET}` },
    { headers: { authorization: `Bearer ${TWO_LINES}` } },
    { url: `https://${NOBODY}`, ca: CA, cert: CA, key: KEY },
    ...[...URLS, QUERY].map((url) => ({ url })),
  ], download);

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
