import { spawn } from "node:child_process";
import { once } from "node:events";
import { connect, type Socket } from "node:net";
import process from "node:process";
import { it } from "node:test";
import { assertEquals, fail } from "@std/assert";

const MODULE = new URL(
  "../../../transports/node/deno_bugs.ts",
  import.meta.url,
);
const CLIENTS = 60;

/** A server that starts to accept when its standard input ends. */
const SERVER = `
  import { createServer } from "node:net";
  import { keepAccepting } from "${MODULE}";
  // Deno sets up its signal handling lazily, and panics if it then lacks files.
  Deno.addSignalListener("SIGUSR2", () => {});
  const server = createServer((socket) => socket.end("hello"));
  server.listen(0, "127.0.0.1", () => {
    keepAccepting(server);
    console.log(String(server.address().port));
    Deno.stdin.readSync(new Uint8Array(1));
  });
`;

async function textOf(socket: Socket): Promise<string> {
  let text = "";
  for await (const part of socket) text += part;
  return text;
}

it("a server accepts again after the process had too many open files", async () => {
  const command = [process.execPath, "eval", "--no-config", SERVER];
  const limited = ["-c", 'ulimit -n 48; exec "$@"', "sh", ...command];
  const child = spawn("sh", limited, { stdio: ["pipe", "pipe", "inherit"] });
  const closed = once(child, "close");
  // If the server stays blocked, end it, so that the clients fail.
  const timer = setTimeout(() => child.kill("SIGKILL"), 60_000);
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
    const texts = await Promise.all(clients.map(textOf));
    assertEquals(texts, clients.map(() => "hello"));
  } finally {
    clearTimeout(timer);
    child.kill("SIGKILL");
    await closed;
  }
});
