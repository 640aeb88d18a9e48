/**
 * Tests the lock between processes on different runtimes. These tests run only
 * on Deno, which can bundle and start the program for the other runtimes.
 */
import { before, describe, it } from "node:test";
import { assert } from "@std/assert";
import { fileURLToPath } from "node:url";
import { bundle, findBun } from "../../../tools/programs.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const SOURCE = fileURLToPath(new URL("./lock_holder.ts", import.meta.url));

let folder = "";
let program = "";
let bun = "";

/** Returns the command that runs the program on a runtime. */
function commandOf(runtime: string): [string, string[]] {
  switch (runtime) {
    case "deno":
      return [Deno.execPath(), ["run", "-A", "--no-config", program]];
    case "deno with access to one folder":
    case "deno without sockets": {
      const files = [`--allow-read=${folder}`, `--allow-write=${folder}`];
      const options = [
        "--no-config",
        "--no-prompt",
        "--allow-sys=hostname,statfs",
        ...files,
      ];
      if (runtime !== "deno without sockets") options.push("--allow-net");
      return [Deno.execPath(), ["run", ...options, program]];
    }
    case "node":
      return ["node", [program]];
    default:
      return [bun, [program]];
  }
}

interface Holder {
  /** The first output: "open" with the process id, or an error message. */
  readonly said: string;
  readonly pid: number;
  kill(): Promise<void>;
}

/** Starts a process that tries to open the directory. */
async function start(
  runtime: string,
  directory: string,
  words: readonly string[] = ["write"],
): Promise<Holder> {
  const [command, args] = commandOf(runtime);
  const child = new Deno.Command(command, {
    args: [...args, directory, ...words],
    stdin: "null",
    stdout: "piped",
    stderr: "null",
    signal: AbortSignal.timeout(60_000),
  }).spawn();
  const reader = child.stdout.pipeThrough(new TextDecoderStream()).getReader();
  let said = "";
  while (!said.includes("\n")) {
    const { value, done } = await reader.read();
    if (done) break;
    said += value;
  }
  return {
    said: said.trim(),
    pid: child.pid,
    kill: async () => {
      tryKill(child.pid);
      await child.status;
      await reader.cancel();
    },
  };
}

function tryKill(pid: number): void {
  try {
    Deno.kill(pid, "SIGKILL");
  } catch {
    // The process has already ended.
  }
}

before(() => {
  folder = temporaryDirectory();
  program = `${folder}/lock_holder.mjs`;
  bundle("-o", program, SOURCE);
  bun = findBun();
});

describe("the directory lock", () => {
  const runtimes = ["deno", "node", "bun"];
  for (const [i, runtime] of runtimes.entries()) {
    const other = runtimes[(i + 1) % runtimes.length] ?? "deno";
    it(`of ${runtime} is respected by ${other} and ends after kill -9, although a child process is still running`, async () => {
      const directory = `${folder}/${runtime}`;
      const holder = await start(runtime, directory, ["write", "child"]);
      assert(/^open \d+ /.test(holder.said), holder.said);
      try {
        const second = await start(other, directory);
        await second.kill();
        assert(/is using it$/.test(second.said), second.said);
      } finally {
        await holder.kill();
      }
      const third = await start(other, directory);
      await third.kill();
      // The third process gets the lock, but cannot create the group, because
      // the killed process has already done so.
      assert(third.said.includes("it already exists"), third.said);
    });
  }

  for (
    const runtime of ["deno with access to one folder", "deno without sockets"]
  ) {
    it(`of ${runtime} holds during a pause, and is free without a wait after kill -9`, async () => {
      const directory = `${folder}/${runtime.length}`;
      const holder = await start(runtime, directory);
      try {
        const onNode = await start("node", directory, ["patient"]);
        await onNode.kill();
        assert(/is using it$/.test(onNode.said), onNode.said);
        Deno.kill(holder.pid, "SIGSTOP");
        const second = await start(runtime, directory, []);
        await second.kill();
        assert(/is using it$/.test(second.said), second.said);
      } finally {
        await holder.kill();
      }
      const third = await start(runtime, directory, ["patient"]);
      await third.kill();
      assert(/^open \d+ at 1$/.test(third.said), third.said);
    });
  }

  it("needs no access to the parent directories on Deno", async () => {
    const directory = `${folder}/new/data`;
    const holder = await start("deno with access to one folder", directory);
    await holder.kill();
    assert(/^open \d+ /.test(holder.said), holder.said);
  });

  it("stops a process that lost the lock during a pause, before it acknowledges another write", async () => {
    const directory = `${folder}/paused`;
    // Without permissions, the holder cannot identify its kernel. Node cannot see
    // its advisory lock either, so the two behave like different servers.
    const holder = new Deno.Command(Deno.execPath(), {
      args: [
        ...["run", "--no-config", "--no-prompt"],
        ...["--allow-read", "--allow-write", "--allow-env"],
        ...[program, directory, "write", "more"],
      ],
      stdin: "null",
      stdout: "piped",
      stderr: "null",
    }).spawn();
    const lines = holder.stdout.pipeThrough(new TextDecoderStream())
      .getReader();
    let said = "";
    const readUntil = async (text: string) => {
      while (!said.includes(text)) {
        const { value, done } = await lines.read();
        if (done) return;
        said += value;
      }
    };
    try {
      await readUntil("wrote 9\n");
      Deno.kill(holder.pid, "SIGSTOP");
      const taker = await start("node", directory, []);
      await taker.kill();
      const [, last] = /^open \d+ at (\d+)$/.exec(taker.said) ?? [];
      assert(last !== undefined, taker.said);
      Deno.kill(holder.pid, "SIGCONT");
      await readUntil("never said");
      assert(said.includes("another process has taken its lock"), said);
      const [, acknowledged] = /wrote (\d+)\n[^\n]*\n$/.exec(said) ?? [];
      assert(Number(acknowledged) <= Number(last), `${said}${taker.said}`);
    } finally {
      tryKill(holder.pid);
      await holder.status;
    }
  });
});
