/**
 * A replicated key-value server. Without arguments, it starts three members on
 * this host, and `serve` runs a single one. README.md walks through the code.
 */
import { exitWithError } from "@balsa/raft/member";
import { launch } from "./launch.ts";
import { serve } from "./serve.ts";
import { readCommandLine } from "./settings.ts";

const { command, settings } = readCommandLine();
if (command === "serve") await serve(settings).catch(exitWithError);
else await launch(settings);
