/** Runs `balsa` against the admin app of one member. */
import { adminApp } from "@balsa/raft/admin";
import { getRequestListener } from "@hono/node-server";
import { balsa, withServer } from "./run.ts";

/** Returns the output, or the exit code and the error. */
export async function operate(
  member: Parameters<typeof adminApp>[0],
  ...args: string[]
): Promise<string> {
  const { fetch } = adminApp(member, { insecure: true });
  const listener = getRequestListener(fetch, { overrideGlobalObjects: false });
  let output = "";
  await withServer(listener, async (address) => {
    const { code, err, out } = await balsa(...args, "--endpoint", address);
    output = code === 0 ? out : `${code}: ${err}`;
  });
  return output;
}

/** Runs a command with `--json`, and parses its lines. */
export async function listJson(
  member: Parameters<typeof adminApp>[0],
  ...args: string[]
  // deno-lint-ignore no-explicit-any -- as from JSON.parse
): Promise<any[]> {
  const output = await operate(member, ...args, "--json");
  if (/^\d+: /.test(output)) throw new Error(output);
  return output.split("\n").filter(Boolean).map((line) => JSON.parse(line));
}
