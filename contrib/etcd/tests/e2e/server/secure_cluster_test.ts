/** Tests a cluster with TLS, tokens and a secret, as processes. */
import {
  assertEquals,
  assertMatch,
  assertRejects,
  assertStringIncludes,
} from "@std/assert";
import { fetchWithCa } from "@balsa/raft/tools";
import { balsa } from "../../../../../tests/cli/run.ts";
import type { FetchWithCaOptions } from "../../../../../storage/tools/fetch_with_ca.ts";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";
import { connect } from "node:tls";
import {
  CA,
  HOSTS,
  OTHER_CA,
} from "../../../../../tests/support/certificates.ts";
import { redirectTarget } from "../../../../../tests/examples/kv/support/trio.ts";
import { freePorts } from "../../../../../tests/support/ports.ts";
import { until } from "../../../../../tests/support/waiting.ts";
import { temporaryDirectory } from "../../../../../tests/support/temporary_directory.ts";
import type { TestProcess } from "../../../../../tests/e2e/support/process.ts";
import { startKv } from "../../../../../tests/e2e/kv/program.ts";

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
  const server = startKv(args);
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

/** Runs a client command with the token in a file. */
async function client(tokenFile: string, command: string, ...args: string[]) {
  const endpoints = http.map((port) => `https://127.0.0.1:${port}`);
  const { code, err, out } = await start(
    command,
    ...["--endpoint", endpoints.join(), "--ca", join(directory, "tls-ca")],
    ...[`--${tokenFile}`, join(directory, tokenFile), ...args],
  ).end();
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
    const etcd = ["--etcd", "127.0.0.1:0"];
    first = serve(0, "--id", "1", "--members", members, ...etcd);
    const second = serve(1, "--id", "2", "--members", members);
    await Promise.all([first.line(/^ready/), second.line(/^ready/)]);
    const joining = ["--join", "--members", `127.0.0.1:${raft[0]}`];
    await serve(2, ...joining, "--raft", `127.0.0.1:${raft[2]}`)
      .line(/^ready id=3 /);
  });

  after(async () => {
    await Promise.all(running.map((server) => server.signal("SIGKILL")));
  });

  it("serves the client commands", async () => {
    // The idempotency key lets members retry across a leader change.
    const once = ["--idempotency-key", "writer/1"];
    const put = await client("token-file", "put", "a", "1", ...once);
    assertEquals(put, { code: 0, text: "written at revision 1" });
    const get = await client("token-file", "get", "a");
    assertEquals(get, { code: 0, text: "1" });
    const locked = await client("token-file", "lock", "a", "--", "echo", "ok");
    assertEquals(locked, { code: 0, text: "ok" });
    const members = await client("admin-token-file", "members");
    assertStringIncludes(members.text, `https://127.0.0.1:${http[1]}`);
    const refused = await client("token-file", "members");
    assertEquals(refused.code, 1);
    assertStringIncludes(refused.text, "administrator's token");
  });

  it("creates groups and transfers the leadership through any member", async () => {
    for (const [index, group] of [7, 8, 9].entries()) {
      const body = JSON.stringify({ group });
      const method = "POST";
      const created = await ask("/groups", ADMIN, {
        ...{ at: index, method, body },
        // The idempotency key lets members retry across a leader change.
        headers: { "idempotency-key": `operator/${group}` },
      });
      assertEquals(created.status, 201, await created.text());
      for (let status = 0; status !== 200;) {
        // A transfer fails if it takes longer than an election timeout.
        const options = { at: index, method, body: "{}" };
        const moved = await ask("/leader", ADMIN, options);
        await moved.text();
        status = moved.status;
      }
    }
  });

  it("redirects to the leader with https", async () => {
    let places = new Set<string | null>();
    // Directly after a transfer, a follower can still name the earlier leader.
    while (places.size !== 1) {
      places = new Set();
      for (const at of http.keys()) {
        const path = "/kv/a?forward=no";
        const options = { at, method: "PUT", body: "2" };
        const response = await ask(path, CLIENT, options);
        places.add(redirectTarget(response));
        await response.text();
      }
      places.delete(null);
    }
    assertMatch(
      `${[...places]}`,
      /^https:\/\/127\.0\.0\.1:\d+\/kv\/a\?forward=no$/,
    );
  });

  it("refuses clients without a valid token and without TLS", async () => {
    const statuses = [];
    for (
      const [path, token] of [
        ...[["/kv/a", ""], ["/kv/a", "wrong-token"], ["/kv/a", ADMIN]],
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
    const [, url] = await first.line(/^ready .* etcd=(\S+)/);
    const save = async (token: string) => {
      const response = await fetchWithCa(`${url}/v3/maintenance/snapshot`, {
        ca: CA,
        method: "POST",
        headers: { authorization: token },
        body: "{}",
      });
      await response.arrayBuffer();
      return response.status;
    };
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
    assertStringIncludes(refused.err, "expected the administrator's token");
    const { code, err } = await backup("admin-token-file");
    assertEquals(code, 0, err);
  });

  it("reloads tokens and certificates, but ignores damaged ones", async () => {
    write("token-file", `next-token-of-clients\n${CLIENT}\n`);
    // The member also notices the change without a request.
    await first.line(/uses the new content of .*\/token-file$/, "err");
    for (const token of ["next-token-of-clients", CLIENT]) {
      await until(async () => (await ask("/kv/a", token)).status === 200, {
        everyMs: 50,
      });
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
