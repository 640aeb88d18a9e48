/**
 * The command line of `balsa-etcd`.
 *
 * @module
 */
import process from "node:process";
import { readServeConfig } from "../config/config.ts";
import { SETTINGS } from "../config/settings.ts";
import { toFlags, unknownVariables } from "../config/sources.ts";
import manifest from "../deno.json" with { type: "json" };
import type { Program } from "../internal.ts";
import { processIo } from "../util/process_io.ts";
import { serve } from "./serve.ts";

/** Variables of `balsa`, which often shares the environment of a server. */
const BALSA_SETTINGS = ["endpoint", "cert", "cert-key"];

const NOTES =
  `Each flag can also come from the environment (--token-file is BALSA_TOKEN_FILE)
or from the --config file. Flags take precedence over the environment, and the
environment over the file. Defaults are in parentheses.

Exit codes: 0 stopped by a signal; 1 failed while running; 2 wrong flags or
settings; 3 data directory in use, damaged, or from another member or an
unsupported version, or member was removed or its state was wrong; 4 cannot
listen on an address; 130 and 143 stopped at once by a second SIGINT or SIGTERM.`;

function runServe(flags: ReadonlyMap<string, string>): Promise<number> {
  const { env } = process;
  const { log } = processIo;
  const config = readServeConfig({ flags, env });
  log.settings = { format: config["log-format"], level: config["log-level"] };
  // A misspelled variable would silently leave a port without protection.
  const known = [...Object.keys(SETTINGS.shape), ...BALSA_SETTINGS];
  for (const variable of unknownVariables(known, env)) {
    log.warn(`the server ignores ${variable}, which is not a known setting`);
  }
  return serve(config, processIo);
}

/** The program `balsa-etcd`. */
export const PROGRAM: Program = {
  name: "balsa-etcd",
  version: manifest.version,
  about:
    "A server for etcd clients. Use etcdctl for its data, and balsa to operate it.",
  sections: {
    "Server": {
      serve: {
        takes: "",
        help: "run one member",
        flags: toFlags(SETTINGS),
        examples: [
          "--id 1 --members 1=127.0.0.1:9001",
          "--raft 10.0.0.1:9001 --members 10.0.0.1:9001,10.0.0.2:9001,10.0.0.3:9001 --etcd 10.0.0.1:2379 --http 10.0.0.1:8001 --secret-file secret",
          "--raft etcd-1.etcd:9001 --members etcd:9001 --expect 3 --etcd etcd-1.etcd:2379 --http etcd-1.etcd:8001 --secret-file secret",
        ],
        notes: NOTES,
        isServer: true,
        run: ({ flags }) => runServe(flags),
      },
    },
  },
};
