/**
 * `proposeAll`, shared by local groups and groups on worker threads.
 *
 * @module
 */
import { checkOptions } from "../../codec/options.ts";
import { describeFound } from "../../util/describe_value.ts";
import type { ProposeOptions } from "../options.ts";
import { PROPOSE_OPTIONS } from "../calls/call_options.ts";

/** Proposes all commands before the next turn, which batches them. */
export async function proposeAll<C, T>(
  group: { propose(command: C, options: ProposeOptions): Promise<T> },
  commands: readonly C[],
  options: ProposeOptions = {},
): Promise<PromiseSettledResult<T>[]> {
  options = checkOptions("Cannot propose", options, PROPOSE_OPTIONS);
  if (!Array.isArray(commands)) {
    const found = describeFound(commands);
    throw new TypeError(
      `Cannot propose: the commands are ${found}, expected an array`,
    );
  }
  return await Promise.allSettled(
    Array.from(commands, (command) => group.propose(command, options)),
  );
}
