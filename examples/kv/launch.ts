/** Runs a local cluster for trying things out: three `serve` processes. */
import { type ChildProcessByStdio, spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import process from "node:process";
import type { Readable, Writable } from "node:stream";
import type { Settings } from "./settings.ts";

const IDS = [1, 2, 3];
const OF_ONE_MEMBER = ["advertise", "id", "join", "members"] as const;

export async function launch(settings: Settings): Promise<void> {
  const flag = OF_ONE_MEMBER.find((name) => settings[name]);
  if (flag) throw new RangeError(`--${flag} needs the command "serve"`);

  const members = IDS.map((id) => startMember(id, settings));
  // Closing standard input stops a member gracefully on every platform.
  const stop = () => members.forEach(({ child }) => child.stdin.end());
  process.on("SIGINT", stop).on("SIGTERM", stop);

  const ready = Promise.all(members.map((member) => member.ready));
  const exits = members.map((member) => member.exit);
  const failure = await Promise.race([ready.then(() => null), ...exits]);
  if (failure !== null) {
    stop();
    await Promise.all(exits);
    process.exit(failure);
  }

  for (const { child, command, exit, id, url } of members) {
    console.log(`member ${id}: ${url} (pid ${child.pid})`);
    void exit.then((code) => {
      if (code !== 0) console.log(`member ${id} died. Restart it: ${command}`);
    });
  }
  const [, put, get] = members.map(({ url }) => quote(`${url}/kv/greeting`));
  console.log(`
Dashboard: ${members[0]?.url}/
Try it:    curl -X PUT ${put} -d hello
           curl ${get}

The members run with --insecure. Ctrl-C stops them, and keeps their data.`);
  process.exit((await Promise.all(exits)).includes(0) ? 0 : 1);
}

function startMember(id: number, settings: Settings) {
  // `--http` and `--raft` belong to member 1. The others take the next ports.
  const { data, http, transport } = settings;
  const needsScheme = transport === "websocket" && !settings.raft.includes("/");
  const raft = needsScheme ? `ws://${settings.raft}` : settings.raft;
  const shift = (first: string, id: number) =>
    first.replace(/(?<!\d)\d+$/, (port) => `${Number(port) + id - 1}`);

  const args = [
    ...ownArguments(),
    "serve",
    `--id=${id}`,
    `--http=${shift(http, id)}`,
    `--raft=${shift(raft, id)}`,
    `--members=${IDS.map((peer) => `${peer}=${shift(raft, peer)}`)}`,
    `--data=${join(data, `member-${id}`)}`,
    "--drain=0",
    "--insecure",
  ];
  // On Windows, a detached process cannot write to the console itself.
  const logs = process.platform === "win32" ? "pipe" : "inherit";
  const child = spawn(process.execPath, [...args, "--exit-with-stdin"], {
    stdio: ["pipe", "pipe", logs],
    detached: true, // Ctrl-C reaches only the launcher.
  }) as ChildProcessByStdio<Writable, Readable, Readable | null>;
  child.stderr?.on("data", (text) => console.error(`${text}`.trimEnd()));
  return {
    id,
    child,
    url: `http://${shift(http, id)}`,
    command: [process.execPath, ...args].map(quote).join(" "),
    ready: new Promise<void>((resolve) =>
      child.stdout.on("data", (text) => /^ready /m.test(text) && resolve())
    ),
    exit: once(child, "close").then(([code]): number => code ?? 1),
  };
}

/** Returns the arguments with which the runtime starts this program again. */
function ownArguments(): string[] {
  const [, script = "", ...flags] = process.argv;
  if ("Deno" in globalThis) {
    return ["run", "-A", "--unstable-kv", script, ...flags];
  }
  const isBunExecutable = /\$bunfs|~BUN/.test(script);
  return isBunExecutable ? flags : [...process.execArgv, script, ...flags];
}

/** Quotes a word of a command that the user may paste into a shell. */
export function quote(word: string): string {
  if (/^(?!=)[\w=:,./-]+$/.test(word)) return word;
  // A POSIX shell would expand `$` and backticks within double quotes.
  return process.platform === "win32"
    ? `"${word}"`
    : `'${word.replaceAll("'", `'\\''`)}'`;
}
