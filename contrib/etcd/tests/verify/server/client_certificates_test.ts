/** Tests a cluster with `--client-ca`, as processes. */
import {
  assert,
  assertEquals,
  assertRejects,
  assertStringIncludes,
} from "@std/assert";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";
import { fetchWithCa } from "../../../../../src/http/fetch_with_ca.ts";
import {
  CA,
  HOSTS,
  OTHER_CA,
} from "../../../../../tests/support/certificates.ts";
import { balsa } from "../../../../../tests/support/cli/run.ts";
import type { TestProcess } from "../../../../../tests/support/e2e/process.ts";
import { freePorts } from "../../../../../tests/support/ports.ts";
import { present } from "../../../../../tests/support/present.ts";
import { temporaryDirectory } from "../../../../../tests/support/temporary_directory.ts";
import { until } from "../../../../../tests/support/waiting.ts";
import { put } from "../../support/e2e/gateway.ts";
import { startProgram } from "../../support/e2e/program.ts";

const directory = temporaryDirectory();
const members: TestProcess[] = [];
let http: number[] = [];
let etcd: number[] = [];

/** Writes a file, and returns the flag that names it. */
function file(flag: string, text: string): string {
  const path = join(directory, flag);
  writeFileSync(path, text);
  return `--${flag}=${path}`;
}

async function operate(...args: string[]) {
  const { code, err, out } = await balsa(
    ...args,
    `--endpoint=https://127.0.0.1:${http[0]}`,
    file("ca", CA),
  );
  return { code, text: `${out}${err}` };
}

describe("a cluster with a client CA", () => {
  const { cert, key } = HOSTS.chained;
  const certificate = [file("cert", cert), file("cert-key", key)];
  const admin = file("admin-token-file", "token-of-operators");

  before(async () => {
    const ports = await freePorts(6);
    [http, etcd] = [ports.slice(2, 4), ports.slice(4)];
    const flags = [
      `--members=1=127.0.0.1:${ports[0]},2=127.0.0.1:${ports[1]}`,
      file("http-tls-cert", HOSTS.host.cert),
      file("http-tls-key", HOSTS.host.key),
      file("client-ca", CA),
      file("token-file", "token-of-clients"),
      admin,
    ];
    members.push(...[0, 1].map((at) =>
      startProgram([
        ...["serve", `--id=${at + 1}`, `--data=${join(directory, `${at}`)}`],
        ...[`--http=127.0.0.1:${http[at]}`, `--etcd=127.0.0.1:${etcd[at]}`],
        ...flags,
      ])
    ));
    await Promise.all(members.map((member) => member.line(/^ready/)));
  });

  after(() => Promise.all(members.map((member) => member.signal("SIGKILL"))));

  it("warns about the ignored token", async () => {
    await members[0]?.line(/ignores --token-file/, "err");
  });

  it("warns about a CA that members share with clients, and needs no secret for TLS", async () => {
    const [port] = await freePorts(1);
    const member = startProgram([
      ...["serve", "--id=1", `--data=${join(directory, "alone")}`],
      "--http=127.0.0.1:0",
      `--members=1=127.0.0.1:${port}`,
      ...["tls", "http-tls"].flatMap((name) => [
        file(`${name}-cert`, HOSTS.host.cert),
        file(`${name}-key`, HOSTS.host.key),
      ]),
      ...[file("tls-ca", CA), file("client-ca", CA)],
    ]);
    members.push(member);
    await member.line(/every client can act as a member/, "err");
    await member.line(/^ready/);
  });

  it("accepts a certificate in place of a client token, but not an admin token", async () => {
    await put(present(members[0]), "a", "1", { ca: CA, cert, key });
    const status = await operate("status", ...certificate);
    assertEquals(status.code, 0, status.text);
    const token = `--token-file=${join(directory, "token-file")}`;
    const refused = await operate("status", token);
    assertStringIncludes(refused.text, "the client has no certificate");
    assertStringIncludes(refused.text, "--cert");
    const backup = ["backup", join(directory, "backup"), ...certificate];
    assertStringIncludes(
      (await operate(...backup)).text,
      "administrator's token",
    );
    const ofAdmin = `--token-file=${join(directory, "admin-token-file")}`;
    const saved = await operate(...backup, ofAdmin);
    assertEquals(saved.code, 0, saved.text);
  });

  it("logs why it drops an etcd client without a response", async () => {
    const url = `https://127.0.0.1:${etcd[0]}/version`;
    await assertRejects(() => fetchWithCa(url, { ca: CA }));
    await members[0]?.line(
      /an etcd client at 127.0.0.1: .* no certificate/,
      "err",
    );
  });

  it("refuses a certificate without its key", async () => {
    const { code, text } = await operate("status", certificate[0] ?? "");
    assertEquals(code, 2);
    assertStringIncludes(text, "--cert without --cert-key");
  });

  it("lets the members ask each other for their etcd URLs", async () => {
    const url = `https://127.0.0.1:${etcd[0]}/v3/cluster/member/list`;
    await until(async () => {
      const options = { ca: CA, cert, key, method: "POST", body: "{}" };
      const response = await fetchWithCa(url, options).catch(() => undefined);
      const text = await response?.text() ?? "";
      return text.includes(`https://127.0.0.1:${etcd[1]}`);
    });
  });

  it("reloads the CA certificates", async () => {
    file("client-ca", OTHER_CA);
    const statusOf = async (options: object) => {
      const url = `https://127.0.0.1:${http[0]}/status`;
      const response = await fetchWithCa(url, { ...options, ca: CA });
      assert(await response.text() !== "");
      return response.status;
    };
    await until(async () => await statusOf(HOSTS.untrusted) === 200);
    assertEquals(await statusOf(HOSTS.host), 401);
  });
});
