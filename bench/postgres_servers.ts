/**
 * Runs three Postgres servers. As in a Raft group of three, a commit
 * is flushed on two of them.
 *
 * @module
 */
import { execFile } from "node:child_process";
import { existsSync, globSync, realpathSync } from "node:fs";
import {
  appendFile,
  chmod,
  chown,
  mkdtemp,
  rm,
  writeFile,
} from "node:fs/promises";
import { dirname, join } from "node:path";
import process from "node:process";
import { promisify } from "node:util";
import { freePorts } from "../tests/support/ports.ts";
import { until } from "../tests/support/waiting.ts";
import { Child } from "./processes.ts";

const run = promisify(execFile);

/** Postgres refuses to run as root, so root runs it as this user and group. */
const NOBODY = 65_534;
const IS_ROOT = process.getuid?.() === 0;
/** The options of `setpriv`. A server also ends if this process is killed. */
const PRIVILEGES = [
  "--pdeathsig=QUIT",
  ...IS_ROOT
    ? [`--reuid=${NOBODY}`, `--regid=${NOBODY}`, "--clear-groups"]
    : [],
];

// The data fits in memory, and no checkpoint falls into a measurement.
const SETTINGS = `
listen_addresses = '127.0.0.1'
unix_socket_directories = ''
shared_buffers = 256MB
random_page_cost = 1.1
checkpoint_timeout = 1h
max_wal_size = 4GB
wal_keep_size = 1GB
fsync = on
synchronous_commit = on
synchronous_standby_names = 'ANY 1 (*)'
`;

export interface PostgresServers extends AsyncDisposable {
  readonly version: string;
  /** The primary is first. Child processes inherit the password. */
  readonly urls: readonly string[];
}

/** Starts a primary and two standbys with their data below `parent`. */
export async function startPostgres(parent: string): Promise<PostgresServers> {
  const programs = findPrograms();
  const postgres = join(programs, "postgres");
  await using stack = new AsyncDisposableStack();
  const directory = await mkdtemp(join(parent, "postgres-"));
  stack.defer(() => rm(directory, { recursive: true }));
  if (IS_ROOT) {
    await chmod(parent, 0o711);
    await chown(directory, NOBODY, NOBODY);
  }
  const ports = await freePorts(3);
  const urls = ports.map((it) => `postgres://bank@127.0.0.1:${it}/postgres`);
  await createData(programs, directory, urls);
  for (const [at, port] of ports.entries()) {
    const options = ["-D", join(directory, `${at}`), "-p", `${port}`];
    const command = ["setpriv", ...PRIVILEGES, postgres, ...options];
    // SIGKILL would leave the server's shared memory behind.
    const server = new Child("Postgres", command, "SIGQUIT");
    stack.defer(() => server.stop("SIGQUIT"));
    await until(() => {
      server.assertRunning();
      return run(join(programs, "pg_isready"), [`--dbname=${urls[at]}`])
        .then(() => true, () => false);
    }, { what: "start Postgres", everyMs: 100 });
  }
  const { stdout } = await run(postgres, ["--version"]);
  const [version = "unknown"] = /\d\S+/.exec(stdout) ?? [];
  return Object.assign(stack.move(), { urls, version });
}

/** Returns the folder of the Postgres in `PATH`, or else of Debian's newest. */
function findPrograms(): string {
  const inPath = process.env["PATH"]?.split(":")
    .map((folder) => join(folder, "initdb")).find(existsSync);
  // `initdb` may be a symlink in a directory that lacks `pg_isready`.
  if (inPath !== undefined) return dirname(realpathSync(inPath));
  const newest = globSync("/usr/lib/postgresql/*/bin/initdb").sort().at(-1);
  if (newest !== undefined) return dirname(newest);
  throw new Error(
    "Cannot measure Postgres: it is not installed\nOn Debian, run: apt install postgresql",
  );
}

/** Creates the data directories `0`, `1` and `2`. */
async function createData(
  programs: string,
  cwd: string,
  [primary]: readonly string[],
): Promise<void> {
  const runAsOwner = (...words: string[]) =>
    run("setpriv", [...PRIVILEGES, ...words], { cwd });
  // Without a password, any local user could run programs as the server's user.
  const password = process.env["PGPASSWORD"] = crypto.randomUUID();
  await writeFile(join(cwd, "password"), password);
  if (IS_ROOT) await chown(join(cwd, "password"), NOBODY, NOBODY);
  await runAsOwner(
    ...[join(programs, "initdb"), "--pgdata=0", "--no-sync", "--locale=C"],
    ...["--username=bank", "--pwfile=password", "--auth=scram-sha-256"],
  );
  await appendFile(
    join(cwd, "0/postgresql.conf"),
    `${SETTINGS}primary_conninfo = '${primary}'\n`,
  );
  for (const standby of ["1", "2"]) {
    await runAsOwner("cp", "--archive", "0", standby);
    await runAsOwner("touch", `${standby}/standby.signal`);
  }
  // Otherwise the kernel would write these files during a measurement.
  await run("sync", ["--file-system", cwd]);
}
