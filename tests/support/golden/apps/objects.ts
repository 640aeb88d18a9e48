/**
 * The app with a group of three Durable Objects. Its directory is the storage
 * of workerd.
 *
 * @module
 */
import { writeFile } from "node:fs/promises";
import { assert, assertEquals } from "@std/assert";
import { startMember } from "@balsa/raft/member";
import { restore } from "@balsa/raft/recovery";
import { WebSocketTransport } from "@balsa/raft/transports/websocket";
import { bundleWorker } from "../../e2e/bundle_worker.ts";
import { startMiniflare } from "../../e2e/miniflare.ts";
import { freePorts } from "../../ports.ts";
import { present } from "../../present.ts";
import { temporaryDirectory } from "../../temporary_directory.ts";
import {
  type App,
  type Content,
  DEPLOYMENT,
  RESTORED,
  type Running,
} from "./app.ts";
import { newNotes } from "./notes.ts";

interface Deployment {
  readonly directory: string;
  readonly names: readonly string[];
  /** Options of `durableGroup`. */
  readonly options: object;
  readonly port?: number;
}

let script: Promise<string> | undefined;

export const OBJECTS: App = {
  name: "durable_object",
  open(directory) {
    const names = ["weur", "enam", "wnam"];
    const options = { deployment: DEPLOYMENT, members: names };
    return start({ directory, names, options }, new AsyncDisposableStack());
  },
  /** As in `docs/deployment/edge.md`, a new object gets the data from a server. */
  async restore(file) {
    const [port = 0, serverPort = 0] = await freePorts(2);
    const address = `ws://127.0.0.1:${serverPort}/raft`;
    const member = {
      deployment: RESTORED,
      directory: temporaryDirectory(),
      id: 1,
      members: [{ id: 1, address }],
    };
    await restore({ ...member, file });
    const secret = crypto.randomUUID();
    const transport = new WebSocketTransport({ secret });
    const listen = { hostname: "127.0.0.1", port: serverPort, onListen() {} };
    await using stack = new AsyncDisposableStack();
    stack.use(Deno.serve(listen, (request) => {
      const { socket, response } = Deno.upgradeWebSocket(request);
      transport.accept(socket);
      return response;
    }));
    const server = { ...member, machine: newNotes(), transport, join: true };
    stack.use(await startMember({ ...server, log: false }));
    const names = ["weur-2"];
    const options = {
      deployment: RESTORED,
      members: [...names, address],
      secret,
      url: `ws://127.0.0.1:${port}/raft`,
    };
    const directory = temporaryDirectory();
    return await start({ directory, names, options, port }, stack.move());
  },
};

/** Starts workerd. The result, or a failure, also disposes of `servers`. */
async function start(
  { directory, names, options, port = 0 }: Deployment,
  servers: AsyncDisposableStack,
): Promise<Running> {
  await using stack = new AsyncDisposableStack();
  stack.use(servers);
  script ??= bundleWorker(new URL("./object_worker.ts", import.meta.url));
  let output = "";
  const miniflare = startMiniflare({
    modules: [{ type: "ESModule", path: "worker.js", contents: await script }],
    compatibilityDate: "2026-04-01",
    durableObjects: { MEMBER: { className: "Member", useSQLite: true } },
    resourcePersistencePath: directory,
    bindings: { OPTIONS: options },
    cf: false,
    port,
    handleStructuredLogs: ({ message }) => void (output += `${message}\n`),
  });
  stack.defer(() => miniflare.dispose());
  async function call(path: string, input: unknown = null): Promise<Response> {
    const response = await fetch(new URL(path, await miniflare.ready), {
      method: "POST",
      // Deno would silently repeat a POST on a connection that workerd has closed.
      headers: { connection: "close" },
      body: JSON.stringify(input),
    });
    const body = await response.bytes();
    assert(response.ok, `${new TextDecoder().decode(body)}\n${output}`);
    return new Response(body);
  }
  await call("/remind");
  const opened = stack.move();
  return {
    add: (name, text) => call("/add", [name, text]),
    async read() {
      const found: Content[] = await Promise.all(
        names.map(async (name) => await (await call(`/read/${name}`)).json()),
      );
      for (const content of found) assertEquals(content, found[0]);
      return present(found[0]);
    },
    advance: async () =>
      assertEquals(await (await call("/cancel")).json(), [true]),
    // The other objects have to replay their whole logs.
    snapshot: () => call(`/snapshot/${names[0]}`),
    backUp: async (file) =>
      await writeFile(file, await (await call(`/backUp/${names[0]}`)).bytes()),
    // Miniflare ends workerd with SIGKILL.
    killChildren: () => miniflare.dispose(),
    [Symbol.asyncDispose]: () => opened.disposeAsync(),
  };
}
