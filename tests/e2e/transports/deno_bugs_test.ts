import { spawn } from "node:child_process";
import { once } from "node:events";
import { createServer as createHttpServer, type Server } from "node:http";
import { connect, createServer, type Socket } from "node:net";
import process from "node:process";
import { describe, it } from "node:test";
import { assertEquals, assertNotEquals, fail } from "@std/assert";
import { allowKeepAlive } from "../../../transports/node/deno_bugs.ts";

const MODULE = new URL(
  "../../../transports/node/deno_bugs.ts",
  import.meta.url,
);
const CLIENTS = 60;

/** A server that starts to accept when its standard input ends. */
const serverOf = (workaround: string) => `
  import { createServer } from "node:net";
  import { keepAccepting } from "${MODULE}";
  // Deno sets up its signal handling lazily, and panics if it then runs out of
  // file descriptors.
  Deno.addSignalListener("SIGUSR2", () => {});
  const server = createServer((socket) => socket.end("hello"));
  server.listen(0, "127.0.0.1", () => {
    ${workaround};
    console.log(String(server.address().port));
    Deno.stdin.readSync(new Uint8Array(1));
  });
`;

async function textOf(socket: Socket): Promise<string> {
  let text = "";
  for await (const part of socket) text += part;
  return text;
}

/**
 * Returns how many clients get a response from a server with a low descriptor
 * limit.
 */
async function countServed(
  workaround: string,
  maxWaitMs: number,
): Promise<number> {
  const command = [
    process.execPath,
    "eval",
    "--no-config",
    serverOf(workaround),
  ];
  const limited = ["-c", 'ulimit -n 48; exec "$@"', "sh", ...command];
  const child = spawn("sh", limited, { stdio: ["pipe", "pipe", "inherit"] });
  const closed = once(child, "close");
  let timer: ReturnType<typeof setTimeout> | undefined;
  try {
    const [line] = await Promise.race([
      once(child.stdout, "data"),
      closed.then(([code]) => fail(`The server exited with code ${code}`)),
    ]);
    const port = Number(`${line}`);
    const clients = Array.from(
      { length: CLIENTS },
      () => connect(port, "127.0.0.1"),
    );
    await Promise.all(clients.map((client) => once(client, "connect")));
    child.stdin.end();
    // If the server stays blocked, end it, so that the clients fail.
    timer = setTimeout(() => child.kill("SIGKILL"), maxWaitMs);
    const texts = await Promise.all(
      clients.map((client) => textOf(client).catch(() => "")),
    );
    return texts.filter((text) => text === "hello").length;
  } finally {
    clearTimeout(timer);
    child.kill("SIGKILL");
    await closed;
  }
}

/** Sends two requests on one connection, and returns the number of responses. */
async function countResponses(
  workaround: (server: Server) => void,
): Promise<number> {
  const http = createHttpServer((_, response) => response.end("hello"));
  workaround(http);
  const listener = createServer((socket) => http.emit("connection", socket));
  await once(listener.listen(0, "127.0.0.1"), "listening");
  const client = connect(Object(listener.address()).port, "127.0.0.1");
  const request = "GET / HTTP/1.1\r\nHost: x\r\n";
  let text = "";
  client.on("error", () => {}).write(`${request}\r\n`);
  client.on("data", (bytes) => {
    const isFirst = !text.includes("hello");
    text += bytes;
    if (!isFirst || !text.includes("hello")) return;
    client.write(`${request}Connection: close\r\n\r\n`);
  });
  await new Promise((resolve) => client.once("close", resolve));
  listener.close();
  return text.split("hello").length - 1;
}

const OBSOLETE = "Deno no longer has the bug, so delete the workaround";

describe("keepAccepting()", () => {
  it("resumes accepting connections after the process runs out of file descriptors", async () => {
    assertEquals(await countServed("keepAccepting(server)", 60_000), CLIENTS);
  });

  it("is still necessary", async () => {
    // Without the bug, the server needs only milliseconds for all clients.
    assertNotEquals(await countServed("", 3_000), CLIENTS, OBSOLETE);
  });
});

describe("allowKeepAlive()", () => {
  it("keeps a connection open that another server has accepted", async () => {
    assertEquals(await countResponses(allowKeepAlive), 2);
  });

  it("is still necessary", async () => {
    assertEquals(await countResponses(() => {}), 1, OBSOLETE);
  });
});
