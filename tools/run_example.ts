/**
 * `deno task example NAME [ARGS…]`: runs an example on this host. For a cluster,
 * `NAME N` starts only member N, for example after you have killed it.
 *
 * @module
 */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { resolve } from "node:path";
import process from "node:process";
import { DEV_CONFIG, writeConfigs } from "./choose_config.ts";
import { run } from "./programs.ts";

interface Program {
  readonly command: readonly string[];
  readonly env?: Readonly<Record<string, string>>;
  readonly cwd?: string;
}

type Example = (args: readonly string[]) => readonly Program[];

const DENO = [process.execPath, "run", "-A", `--config=${resolve(DEV_CONFIG)}`];
const WRANGLER = ["npx", "-y", "wrangler@4", "dev"];
const RAFT_SECRET = "only-for-members-on-this-host-0123";
const IDS = [1, 2, 3];

/** The programs of each example, apart from the key-value server. */
const EXAMPLES: ReadonlyMap<string, Example> = new Map([
  ["counter", script("counter")],
  ["durable_objects", (args) => [
    { command: [...WRANGLER, ...args], cwd: "examples/durable_objects" },
  ]],
  ["etcd_copy", script("etcd_copy")],
  ["groups", script("groups")],
  ["job_queue", service("job_queue", "queue-data", 7020)],
  ["leader_job", script("leader_job")],
  ["simulation", script("simulation")],
  ["sqlite", service("sqlite", "sqlite-data", 7050)],
  ["two_servers_and_a_witness", cluster(serverOrWitness)],
  ["webhooks", cluster(webhooksMember)],
]);

function script(name: string): Example {
  return (args) => [{ command: [...DENO, `examples/${name}.ts`, ...args] }];
}

function cluster(member: (id: number) => Program): Example {
  return (args) => {
    const ids = args.length > 0 ? args.map(Number) : IDS;
    if (ids.every((id) => IDS.includes(id))) return ids.map(member);
    console.error(`Cannot start member ${args.join(" ")}: expected 1, 2 or 3`);
    process.exit(2);
  };
}

function service(name: string, data: string, basePort: number): Example {
  const address = (id: number) => `127.0.0.1:${basePort + id}`;
  const url = (id: number) => `http://${address(1000 + id)}`;
  return cluster((id) => ({
    command: [...DENO, `examples/${name}/main.ts`],
    env: {
      MEMBERS: IDS.map(address).join(),
      RAFT_ADDRESS: address(id),
      HTTP_URL: url(id),
      PUBLIC_URLS: IDS.map(url).join(),
      DATA_DIRECTORY: `${data}/${id}`,
      RAFT_SECRET,
      ADMIN_TOKEN: "local-token",
      DRAIN_MS: "0",
    },
  }));
}

function serverOrWitness(id: number): Program {
  const cwd = "examples/two_servers_and_a_witness";
  if (id === 3) {
    const quiet = "--show-interactive-dev-session=false";
    const secret = ["--var", `RAFT_SECRET:${RAFT_SECRET}`];
    return { command: [...WRANGLER, quiet, ...secret], cwd };
  }
  const env = {
    PORT: `${8040 + id}`,
    SERVERS: "ws://127.0.0.1:8041/raft,ws://127.0.0.1:8042/raft",
    WITNESS: "ws://127.0.0.1:8787/raft",
    RAFT_SECRET,
  };
  return { command: [...DENO, "server.ts"], cwd, env };
}

function webhooksMember(id: number): Program {
  const args = ["127.0.0.1", `${7060 + id}`, `${8060 + id}`];
  const env = {
    MEMBERS: IDS.map((id) => `127.0.0.1:${7060 + id}`).join(),
    RAFT_SECRET,
    ADMIN_TOKEN: "local-token",
    LOGIN_SECRET: "only-for-users-on-this-host-012345",
  };
  return { command: [...DENO, "examples/webhooks/service.ts", ...args], env };
}

/** Waits for all programs, so that a cluster outlives a killed member. */
async function runAll(programs: readonly Program[]): Promise<boolean> {
  const children = programs.map(({ command: [file = "", ...args], cwd, env }) =>
    spawn(file, args, {
      cwd,
      env: { ...process.env, ...env },
      stdio: "inherit",
    })
  );
  // The terminal sends Ctrl+C to the children too. Stay until they have stopped.
  process.on("SIGINT", () => {});
  process.on("SIGTERM", () => {
    // After `child.kill()`, Deno would report the signal instead of the exit code.
    for (const { pid, exitCode, signalCode } of children) {
      if (pid !== undefined && (exitCode ?? signalCode) === null) {
        process.kill(pid);
      }
    }
  });
  const exits = await Promise.all(children.map((child) => once(child, "exit")));
  return exits.every(([code]) => code === 0);
}

if (import.meta.main) {
  const [name = "", ...args] = process.argv.slice(2);
  const example = EXAMPLES.get(name);
  if (example === undefined) {
    const names = [...EXAMPLES.keys()].join(", ");
    console.error(`Usage: deno task example NAME\n\nExamples: ${names}`);
    process.exit(2);
  }
  writeConfigs(".");
  if (name === "job_queue") run(process.execPath, ["task", "build:queue:page"]);
  process.exit(await runAll(example(args)) ? 0 : 1);
}
