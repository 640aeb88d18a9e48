/** Runs `balsa` against the admin app of one member. */
import { adminApp } from "@balsa/raft/admin";
import { getRequestListener } from "@hono/node-server";
import { balsa, withServer } from "./run.ts";

type Member = Parameters<typeof adminApp>[0];

/** Building an app takes longer than running a command. */
const apps = new WeakMap<Member, ReturnType<typeof adminApp>>();

/** Returns the output, or the exit code and the error. */
export async function operate(
  member: Member,
  ...args: string[]
): Promise<string> {
  const app = apps.get(member) ?? adminApp(member, { insecure: true });
  apps.set(member, app);
  const listener = getRequestListener(app.fetch, {
    overrideGlobalObjects: false,
  });
  let output = "";
  await withServer(listener, async (address) => {
    const { code, err, out } = await balsa(...args, "--endpoint", address);
    output = code === 0 ? out : `${code}: ${err}`;
  });
  return output;
}

/** Runs a command with `--json`, and parses its lines. */
export async function listJson(
  member: Member,
  ...args: string[]
  // deno-lint-ignore no-explicit-any -- as from JSON.parse
): Promise<any[]> {
  const output = await operate(member, ...args, "--json");
  if (/^\d+: /.test(output)) throw new Error(output);
  return output.split("\n").filter(Boolean).map((line) => JSON.parse(line));
}
