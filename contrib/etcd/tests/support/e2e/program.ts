/**
 * Builds and starts `balsa-etcd`.
 *
 * @module
 */
import {
  bundleProgram,
  type Form,
} from "../../../../../tests/support/e2e/examples/kv/program.ts";
import {
  type Command,
  type ProcessOptions,
  TestProcess,
} from "../../../../../tests/support/e2e/process.ts";

/** Without a form, the server runs on the same runtime as the test. */
export function buildServer(form?: Form): Command {
  return bundleProgram("contrib/etcd/main.ts", form);
}

/**
 * Runs the program with these arguments. By default, a server selects a free
 * etcd port, stops without a drain period, and accepts admin requests even if it
 * has no token.
 */
export function startProgram(
  args: readonly string[],
  options: ProcessOptions = {},
): TestProcess {
  const env = {
    BALSA_DRAIN: "0",
    BALSA_ETCD: "127.0.0.1:0",
    BALSA_INSECURE: "true",
    ...options.env,
  };
  return new TestProcess([...buildServer(), ...args], { ...options, env });
}
