/**
 * A replicated key-value server. Without arguments, it starts three members on
 * this host, and `serve` runs a single one. README.md walks through the code.
 */
import { isRaftError } from "@balsa/raft";
import { exitWithError } from "@balsa/raft/member";
import { launch } from "./launch.ts";
import { serve } from "./serve.ts";
import { readCommandLine } from "./settings.ts";

const { command, settings } = readCommandLine();
try {
  await (command === "serve" ? serve(settings) : launch(settings));
} catch (error) {
  // A shutdown that interrupts the start is not a failure.
  if (!isRaftError(error, "stopped")) await exitWithError(error);
}
