/** Makes the same mistakes with each command, against real servers. */
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError, RaftHost } from "@balsa/raft";
import { adminApp, moveGroup } from "@balsa/raft/admin";
import { fetchBackup } from "@balsa/raft/recovery";
import { MemoryStorage } from "@balsa/raft/testing";
import { TcpTransport } from "@balsa/raft/transports/tcp";
import { listen } from "../../support/admin/listener/servers.ts";
import { addressOf, Hosts, put } from "../../support/catalog/hosts.ts";
import { HOSTS } from "../../support/certificates.ts";
import { balsa } from "../../support/cli/run.ts";
import { assertMentions } from "../../support/messages.ts";
import { freeAddress } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const TOKEN = "the-token-of-both-clusters-0123456789";
const hosts = new Hosts(0);
const closers: (() => Promise<unknown>)[] = [() => hosts.stop()];
/** The header `connection` of each request that has reached an admin app. */
const connectionHeaders = new Set<string | null>();

const newPath = () => join(temporaryDirectory(), "file");

function fileWith(text: string): string {
  const file = newPath();
  writeFileSync(file, text);
  return file;
}

async function serve(...[fetch, options]: Parameters<typeof listen>) {
  const server = await listen(fetch, options);
  closers.push(() => server.close(0));
  return `127.0.0.1:${server.address.port}`;
}

async function startCluster(id: number, deployment: string) {
  const options = { id: 1, members: [addressOf(id)], join: undefined };
  const { catalog } = await hosts.start(id, {
    ...options,
    host: { deployment },
  });
  await catalog.ready;
  const app = adminApp(catalog, { token: TOKEN });
  const fetch = (request: Request) => {
    connectionHeaders.add(request.headers.get("connection"));
    return app.fetch(request);
  };
  const url = `http://${await serve(fetch)}`;
  return { catalog, url, tls: await serve(fetch, { tls: HOSTS.host }) };
}

async function startServers() {
  const east = await startCluster(1, "east");
  const west = await startCluster(2, "west");
  await put(await east.catalog.create("acme"), "key");
  const raft = await freeAddress();
  const host = await RaftHost.start({
    log: false,
    deployment: "north",
    address: raft,
    storage: new MemoryStorage(),
    transport: new TcpTransport({ insecure: true }),
  });
  closers.push(() => host.stop());
  const page = () => new Response("<h1>Sign in</h1>", { status: 403 });
  return {
    east,
    west,
    raft,
    web: await serve(page),
    down: await freeAddress(),
  };
}

type Servers = Awaited<ReturnType<typeof startServers>>;

interface Mistake {
  readonly url: (servers: Servers) => string;
  readonly token?: string;
  /** The advice, given the flags of the URL and of the token. */
  readonly advice: (url: string, token: string) => string;
  readonly code: string;
}

const MISTAKES: Record<string, Mistake> = {
  "a wrong token": {
    url: ({ east }) => east.url,
    token: "another-token",
    advice: (_, token) => `; check ${token}`,
    code: "forbidden",
  },
  "an untrusted certificate": {
    url: ({ east }) => `https://${east.tls}`,
    advice: () => "with the authority of the server",
    code: "unreachable",
  },
  "a refused connection": {
    url: ({ down }) => `http://${down}`,
    advice: () => "; check that a member runs there",
    code: "unreachable",
  },
  "the Raft port": {
    url: ({ raft }) => `http://${raft}`,
    advice: () => "not its Raft port",
    code: "unreachable",
  },
  "HTTP to an HTTPS server": {
    url: ({ east }) => `http://${east.tls}`,
    advice: () => "write https://",
    code: "unreachable",
  },
  "HTTPS to an HTTP server": {
    url: ({ east }) => east.url.replace("http:", "https:"),
    advice: () => "; the server does not use HTTPS",
    code: "unreachable",
  },
  "a wrong path": {
    url: ({ east }) => `${east.url}/admin`,
    advice: (url) => `; check the mount path in ${url}`,
    code: "unsupported",
  },
  "another web server": {
    url: ({ web }) => `http://${web}`,
    advice: (url) => `; check ${url} and its path`,
    code: "unsupported",
  },
};

const COMMANDS = [
  () => ["status"],
  () => ["members"],
  () => ["transfer"],
  () => ["snapshot"],
  () => ["metrics"],
  () => ["groups", "create", "other"],
  () => ["backup", newPath()],
  () => ["groups", "backup", "acme", newPath()],
  () => ["groups", "restore", "other", fileWith("backup")],
];

describe("The advice of the admin client", () => {
  let servers: Servers;
  before(async () => void (servers = await startServers()));
  after(() => Promise.all(closers.map((close) => close())));

  const run = (args: string[], url: string, token = TOKEN) =>
    balsa(...args, `--endpoint=${url}`, `--token-file=${fileWith(token)}`);
  const moveTo = (url: string, token = TOKEN) => [
    "groups",
    "move",
    "acme",
    `--to=${url}`,
    `--to-token-file=${fileWith(token)}`,
  ];
  const addressOf = (url: string, token = TOKEN) => ({
    url,
    headers: { authorization: `Bearer ${token}` },
  });

  for (const [name, mistake] of Object.entries(MISTAKES)) {
    const { advice, token } = mistake;

    it(`is the same in each command for ${name}`, async () => {
      for (const command of COMMANDS) {
        const { code, err } = await run(command(), mistake.url(servers), token);
        assertEquals(code, 1, err);
        assertMentions(err, advice("--endpoint", "--token-file"));
      }
    });

    it(`names the cluster of a move for ${name}`, async () => {
      const [url, good] = [mistake.url(servers), servers.east.url];
      const source = await run(moveTo(good), url, token);
      assertMentions(source.err, `the source at ${url}`);
      assertMentions(source.err, advice("--endpoint", "--token-file"));
      const { err } = await run(moveTo(url, token), good);
      assertMentions(err, `the destination at ${url}`);
      assertMentions(err, advice("--to", "--to-token-file"));
    });

    it(`names no flags in the library for ${name}`, async () => {
      const bad = addressOf(mistake.url(servers), token);
      const options = { from: addressOf(servers.east.url), to: bad };
      const move = () => moveGroup("acme", options);
      const backUp = () =>
        fetchBackup({ ...bad, url: `${bad.url}/backup`, file: newPath() });
      const codes = [];
      for (const call of [move, backUp]) {
        const { code, message } = await assertRejects(call, RaftError);
        assertMentions(message, advice("the URL", "the token in `headers`"));
        assert(!message.includes(" --"), message);
        codes.push(code);
      }
      assertEquals(codes, [mistake.code, "unreachable"]);
    });
  }

  it("says that a token is wrong, and asks for a missing one", async () => {
    const { url } = servers.east;
    for (const command of [...COMMANDS, () => moveTo(url)]) {
      const { err } = await run(command(), url, "another-token");
      assertMentions(err, "its token is wrong");
    }
    const { err } = await balsa("status", `--endpoint=${url}`);
    assertMentions(err, "; use --token-file");
  });

  it("comes with no reused connection, even for a backup, a restore or a move", async () => {
    const [{ east, west }, file] = [servers, newPath()];
    for (
      const args of [
        ["groups", "backup", "acme", file],
        ["groups", "restore", "copy", file],
        moveTo(west.url),
      ]
    ) assertEquals((await run(args, east.url)).err, "");
    assertEquals([...connectionHeaders], ["close"]);
  });
});
