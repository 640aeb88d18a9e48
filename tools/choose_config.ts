/**
 * Prints the configuration that works on this machine: `deno.json` with
 * `@std/assert` from JSR, or `deno.offline.json` with a local replacement.
 *
 * @module
 */

const patienceMs = 8_000;

/** Name of the configuration file for tests, relative to the root. */
export type ConfigName = "deno.json" | "deno.offline.json";

/**
 * Tries to load a module that imports `@std/assert`. If this takes longer than
 * eight seconds, the network counts as unreachable.
 */
export async function chooseConfig(): Promise<ConfigName> {
  const probe = new Deno.Command(Deno.execPath(), {
    args: ["cache", "-q", "--config", "deno.json", "tools/probe.ts"],
    stdin: "null",
    stdout: "null",
    stderr: "null",
  }).spawn();
  const timer = setTimeout(() => probe.kill("SIGKILL"), patienceMs);
  const { success } = await probe.status;
  clearTimeout(timer);
  return success ? "deno.json" : "deno.offline.json";
}

if (import.meta.main) console.log(await chooseConfig());
