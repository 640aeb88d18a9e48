/**
 * Connects the commands for keys, leases and locks to the members.
 *
 * @module
 */
import {
  type Call,
  EXIT,
  type ExitError,
  unreachable,
} from "../internal/cli.ts";
import {
  KvClient,
  type KvClientOptions,
  KvError,
  type KvReadOptions,
} from "../client/mod.ts";

/** A command that needs a client. Returning nothing means exit code 0. */
export type ClientCommand = (
  kv: KvClient,
  call: Call,
) => Promise<number | void>;

/** Creates a client from the connection flags. */
export function createClient(
  { flags, servers }: Call,
  send: KvClientOptions["fetch"] = servers.fetch,
): KvClient {
  const group = flags.get("group") ?? "1";
  if (!/^[1-9]\d{0,14}$/.test(group)) {
    const reason = `it is "${group}", expected a number`;
    throw refusal("noSuchGroup", `Cannot find the group: ${reason}`);
  }
  return new KvClient({
    endpoints: servers.endpoints,
    group: Number(group),
    fetch: send,
    failFast: true,
  });
}

/** Runs a command, and prints the errors of its client with advice. */
export function withClient(
  command: ClientCommand,
  connect: (call: Call) => KvClient = createClient,
): (call: Call) => Promise<number> {
  return async (call) => {
    try {
      return await command(connect(call), call) ?? EXIT.ok;
    } catch (error) {
      if (!(error instanceof KvError)) throw error;
      const { exitCode, json, message } = explain(error, call);
      call.io.err(call.form === "json" ? json : message);
      return exitCode;
    }
  };
}

export function parseConsistency(
  { flags }: Call,
): Pick<KvReadOptions, "consistency"> {
  const flag = flags.get("consistency");
  return flag === "lease" || flag === "stale" ? { consistency: flag } : {};
}

/** Creates a client-side error with one of the server's error codes. */
export function refusal(code: string, message: string): KvError {
  return new KvError({ code, message, outcome: undefined, retryable: false });
}

function explain(
  { cause, code, message, outcome }: KvError,
  { servers }: Call,
): ExitError {
  if (code === "unreachable") return unreachable(servers.endpoints, cause);
  // The admin commands use a different code for this error.
  if (code === "badResponse") code = "foreignResponse";
  const hasDetails = typeof cause === "object" && !(cause instanceof Error);
  const details = hasDetails ? cause : undefined;
  const error = { ...details, code, message, outcome };
  return servers.toError(0, JSON.stringify({ error }));
}
