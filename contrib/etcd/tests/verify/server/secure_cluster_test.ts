/** Tests a cluster with TLS, tokens and a secret, as processes. */
import {
  assertEquals,
  assertMatch,
  assertRejects,
  assertStringIncludes,
} from "@std/assert";
import {
  fetchWithCa,
  type FetchWithCaOptions,
} from "../../../../../src/http/fetch_with_ca.ts";
import { balsa } from "../../../../../tests/support/cli/run.ts";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";
import { connect } from "node:tls";
import {
  CA,
  HOSTS,
  OTHER_CA,
} from "../../../../../tests/support/certificates.ts";
import type { TestProcess } from "../../../../../tests/support/e2e/process.ts";
import { freePorts } from "../../../../../tests/support/ports.ts";
import { temporaryDirectory } from "../../../../../tests/support/temporary_directory.ts";
import { until } from "../../../../../tests/support/waiting.ts";
import { call, etcdUrl, get, put } from "../../support/e2e/gateway.ts";
import { startProgram } from "../../support/e2e/program.ts";

const CLIENT = "token-of-clients";
const ADMIN = "token-of-operators";

let directory = "";
let http: number[] = [];
let raft: number[] = [];
const running: TestProcess[] = [];

function write(name: string, text: string): string {
  const path = join(directory, name);
  writeFileSync(path, text);
  return path;
}

function start(...args: string[]): TestProcess {
  const server = startProgram(args);
  running.push(server);
  return server;
}

/** Starts a member with all credentials. */
function serve(index: number, ...args: string[]): TestProcess {
  const file = (name: string) => [`--${name}`, join(directory, name)];
  return start(
    ...["serve", "--http", `127.0.0.1:${http[index]}`],
    ...["--data", join(directory, `member-${index}`), ...args],
    ...["token-file", "admin-token-file", "secret-file"].flatMap(file),
    ...["http-tls-cert", "http-tls-key"].flatMap(file),
    ...["tls-cert", "tls-key", "tls-ca"].flatMap(file),
  );
}

/** Sends a request with a token to a member. */
function ask(
  path: string,
  token = "",
  { at = 0, ...options }: FetchWithCaOptions & { readonly at?: number } = {},
): Promise<Response> {
  return fetchWithCa(`https://127.0.0.1:${http[at]}${path}`, {
    ca: CA,
    ...options,
    headers: {
      ...options.headers,
      ...token === "" ? {} : { authorization: `Bearer ${token}` },
    },
  });
}

/** Returns the options of a request to the etcd port. */
function withToken(authorization: string): FetchWithCaOptions {
  return { ca: CA, headers: { authorization } };
}

/** Runs a command of `balsa` with the token in a file. */
async function client(tokenFile: string, command: string, ...args: string[]) {
  const endpoints = http.map((port) => `https://127.0.0.1:${port}`);
  const { code, err, out } = await balsa(
    command,
    ...["--endpoint", endpoints.join(), "--ca", join(directory, "tls-ca")],
    ...["--token-file", join(directory, tokenFile), ...args],
  );
  return { code, text: `${out}${err}` };
}

describe("a cluster with TLS, tokens and a secret", () => {
  let first: TestProcess;

  before(async () => {
    directory = temporaryDirectory();
    const ports = await freePorts(6);
    http = ports.slice(0, 3);
    raft = ports.slice(3);
    write("token-file", CLIENT);
    write("admin-token-file", ADMIN);
    write("secret-file", "s".repeat(32));
    write("http-tls-cert", HOSTS.host.cert);
    write("http-tls-key", HOSTS.host.key);
    write("tls-cert", HOSTS.host.cert);
    write("tls-key", HOSTS.host.key);
    // During a CA rotation, the file contains both CAs.
    write("tls-ca", OTHER_CA + CA);
    const members = `1=127.0.0.1:${raft[0]},2=127.0.0.1:${raft[1]}`;
    first = serve(0, "--id", "1", "--members", members);
    const second = serve(1, "--id", "2", "--members", members);
    await Promise.all([first.line(/^ready/), second.line(/^ready/)]);
    const joining = ["--join", "--members", `127.0.0.1:${raft[0]}`];
    await serve(2, ...joining, "--raft", `127.0.0.1:${raft[2]}`)
      .line(/^ready id=3 /);
  });

  after(async () => {
    await Promise.all(running.map((server) => server.signal("SIGKILL")));
  });

  it("serves etcd clients that have a token", async () => {
    await put(first, "a", "1", withToken(CLIENT));
    assertEquals(await get(first, "a", withToken(ADMIN)), "1");
    for (const token of ["", "wrong-token"]) {
      const request = { key: btoa("a") };
      const { text } = await call(first, "kv/range", request, withToken(token));
      assertMatch(text, /user name is empty|invalid auth token/);
    }
  });

  it("lists the etcd URLs of all members with https", async () => {
    const urls = await Promise.all(running.map(etcdUrl));
    const list = "cluster/member/list";
    await until(async () => {
      const { text } = await call(first, list, {}, withToken(CLIENT));
      return urls.every((url) => /^https:/.test(url) && text.includes(url));
    }, { everyMs: 200 });
  });

  it("serves the commands of `balsa`", async () => {
    const members = await client("admin-token-file", "members");
    assertStringIncludes(members.text, `https://127.0.0.1:${http[1]}`);
    const refused = await client("token-file", "members");
    assertEquals(refused.code, 1);
    assertStringIncludes(refused.text, "administrator's token");
  });

  it("transfers the leadership through any member", async () => {
    for (const index of http.keys()) {
      for (let status = 0; status !== 200;) {
        // A transfer fails if it takes longer than an election timeout.
        const options = { at: index, method: "POST", body: "{}" };
        const moved = await ask("/leader", ADMIN, options);
        await moved.text();
        status = moved.status;
      }
    }
  });

  it("refuses clients without a valid token and without TLS", async () => {
    const statuses = [];
    for (
      const [path, token] of [
        ...[["/status", ""], ["/status", "wrong-token"], ["/status", ADMIN]],
        ...[["/members", CLIENT], ["/members", ADMIN], ["/readyz", ""]],
      ]
    ) {
      let response = await ask(path ?? "", token);
      // During an election, the member is not ready.
      while (response.status === 503) {
        await response.arrayBuffer();
        response = await ask(path ?? "", token);
      }
      statuses.push(response.status);
      await response.arrayBuffer();
    }
    assertEquals(statuses, [401, 401, 200, 403, 200, 200]);
    await assertRejects(() => fetch(`http://127.0.0.1:${http[0]}/readyz`));
  });

  it("sends a snapshot through the etcd API only to operators", async () => {
    const save = async (token: string) =>
      (await call(first, "maintenance/snapshot", {}, withToken(token))).status;
    assertEquals([await save(CLIENT), await save(ADMIN)], [403, 200]);
  });

  it("sends a backup to `balsa backup`", async () => {
    const backup = (tokenFile: string) =>
      balsa(
        ...["backup", join(directory, "file")],
        ...["--endpoint", `https://127.0.0.1:${http[0]}`],
        ...["--ca", join(directory, "tls-ca")],
        ...["--token-file", join(directory, tokenFile)],
      );
    const refused = await backup("token-file");
    assertEquals(refused.code, 1);
    assertStringIncludes(refused.err, "needs the administrator's token");
    const { code, err } = await backup("admin-token-file");
    assertEquals(code, 0, err);
  });

  it("reloads tokens and certificates, but ignores damaged ones", async () => {
    write("token-file", `next-token-of-clients\n${CLIENT}\n`);
    // The member also notices the change without a request.
    await first.line(/uses the new content of .*\/token-file$/, "err");
    for (const token of ["next-token-of-clients", CLIENT]) {
      await until(async () => (await ask("/status", token)).status === 200, {
        everyMs: 50,
      });
      assertEquals(await get(first, "a", withToken(token)), "1");
    }
    write("http-tls-cert", HOSTS.renewed.cert);
    write("http-tls-key", HOSTS.renewed.key);
    await until(async () => await shownName() === "renewed", { everyMs: 50 });
    write("http-tls-cert", "damaged");
    let isTold = false;
    const told = /cannot use the new content of .*one: (?!The certificate and)/;
    const telling = first.line(told, "err").then(() => isTold = true);
    while (!isTold) assertEquals(await shownName(), "renewed");
    await telling;
  });

  it("keeps its peer certificate if the new one is signed by an unknown CA", async () => {
    write("tls-ca", CA);
    write("tls-cert", HOSTS.untrusted.cert);
    write("tls-key", HOSTS.untrusted.key);
    await first.line(
      /keeps its old TLS credentials.*no trusted authority/,
      "err",
    );
    const explanation = await (await ask("/explain", ADMIN)).text();
    assertStringIncludes(explanation, "keeps its old TLS credentials");
    assertEquals(await shownName(raft[0]), "host");
  });

  it("does not start with a certificate that other members would refuse", async () => {
    write("http-tls-cert", HOSTS.renewed.cert);
    const [port] = await freePorts(1);
    http.push(0);
    const members = ["--id", "9", "--members", `9=127.0.0.1:${port}`];
    const { code, err } = await serve(3, ...members).end();
    assertEquals(code, 2, err);
    assertMatch(err, /no trusted authority .* Check --tls-cert, --tls-ca/);
  });
});

/** Returns the name in the certificate of the first member. */
function shownName(port = http[0]): Promise<string> {
  return new Promise((resolve, reject) => {
    const at = { ...HOSTS.host, host: "127.0.0.1", port };
    const socket = connect(at, () => {
      resolve(String(socket.getPeerCertificate().subject.CN));
      socket.destroy();
    });
    socket.on("error", reject);
  });
}
