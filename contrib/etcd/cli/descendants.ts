/**
 * Finds and kills all processes of a command. The logic is a shell script, so
 * that the guard process can still run it after this process has been killed.
 *
 * @module
 */
import { spawn } from "node:child_process";
import { sleep } from "../internal/cli.ts";

/** Delay before a script that has failed is started again. */
const RETRY_MS = 200;

/**
 * Shell functions for a script whose first two arguments are a
 * {@linkcode Family}.
 *
 * - `processes` prints `PID:PARENT:GROUP:SESSION` for each running process. The
 *   session is `?` without `/proc`, because `ps` has no portable field for it.
 *   The `/proc` of another PID namespace is not used, because its numbers would
 *   name the wrong processes.
 * - `descendants` prints these entries for the command's group and session, for
 *   the processes that have inherited its marker, and for all their children.
 * - `send SIGNAL` signals each descendant once. `send SIGNAL session` leaves
 *   out those with a session of their own, as a terminal does.
 * - `sweep` kills the descendants, and returns when none is left. It stops the
 *   group first, so that the search takes none of the lock's time, and parents
 *   still lead to their children. Killed processes count as marked, so it
 *   waits for them even after their parents have ended.
 */
export const FUNCTIONS = `
leader=$1 marker=$2 source=ps pids=
export LC_ALL=C
if [ -r /proc/self/stat ]; then
  read -r own _ < /proc/self/stat
  if [ "$own" = $$ ]; then source=proc; else source=none; fi
fi
processes() {
  case $source in
  ps)
    ps -A -o pid= -o stat= -o ppid= -o pgid= |
    while read -r pid state parent group; do
      case $state in Z*) ;; *) echo "$pid:$parent:$group:?" ;; esac
    done ;;
  proc)
    lines=$(grep -s ') ' /proc/[0-9]*/stat /dev/null)
    set -f; IFS='\n'; set -- $lines; unset IFS
    for line; do
      pid=\${line#/proc/}
      while :; do
        case $line in *') '*) line=\${line#*') '} ;; *) break ;; esac
      done
      set -- $line
      if [ $# -gt 20 ] && [ "$1" != Z ]; then echo "\${pid%%/*}:$2:$3:$4"; fi
    done ;;
  esac
}
descendants() {
  marked=
  if [ $source = proc ]; then
    marked=$(grep -slF "$marker=" /proc/[0-9]*/environ)
  fi
  for pid in $pids; do marked="$marked/proc/$pid/"; done
  all=$(processes) || exit
  set -f
  found=' ' before=
  while [ "$found" != "$before" ]; do
    before=$found
    for entry in $all; do
      IFS=:; set -- $entry; unset IFS
      case $found in *" $1 "*) continue ;; esac
      case "$found$marked :$3:$4:" in
      *" $2 "* | *"/proc/$1/"* | *":$leader:"*) found="$found$1 "; echo "$entry" ;;
      esac
    done
  done
}
send() (
  signal=$1 scope=$2 entries=$(descendants)
  kill -s "$signal" -- "-$leader"
  set -f
  for entry in $entries; do
    IFS=:; set -- $entry; unset IFS
    if [ "$3" = "$leader" ]; then continue; fi
    case $scope:$4 in :* | *:'?' | *:"$leader") kill -s "$signal" "$1" ;; esac
  done
) 2>/dev/null
sweep() {
  kill -s STOP -- "-$leader" 2>/dev/null
  rounds=0
  while :; do
    entries=$(descendants) || entries=unknown
    kill -s KILL -- "-$leader" 2>/dev/null
    if [ -z "$entries" ]; then return 0; fi
    pids=
    for entry in $entries; do pids="$pids \${entry%%:*}"; done
    kill -s KILL $pids 2>/dev/null
    rounds=$((rounds + 1))
    if [ $rounds = 10 ]; then
      echo "Waiting for processes of the command that cannot be killed:$pids" >&2
    fi
    if [ $rounds -ge 10 ]; then sleep 1; elif [ $rounds -ge 2 ]; then sleep 0.1; fi
  done
}
`;

/**
 * Identifies a command's processes by the PID of their session leader and by a
 * marker variable in their environment.
 */
export type Family = readonly [leader: string, marker: string];

/** Sends a signal to all processes in the session of a command. */
export function signalSession(
  family: Family,
  signal: NodeJS.Signals,
): Promise<void> {
  return run(`send ${signal.slice("SIG".length)} session; exit 0`, family);
}

/** Kills all processes of a command, and resolves when they have ended. */
export function killAll(family: Family): Promise<void> {
  return run("sweep", family);
}

/**
 * Retries a script until it succeeds, because spawning can fail temporarily.
 */
async function run(script: string, family: Family): Promise<void> {
  for (;;) {
    const code = await new Promise((resolve, reject) => {
      spawn("sh", ["-c", FUNCTIONS + script, "sh", ...family], {
        detached: true,
        stdio: ["ignore", "ignore", "inherit"],
      }).on("error", reject).on("exit", resolve);
    }).catch(() => null);
    if (code === 0) return;
    await sleep(RETRY_MS);
  }
}
