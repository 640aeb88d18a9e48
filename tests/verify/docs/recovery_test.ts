/** Tests mistakes and crashes during the recovery runbooks, and their code. */
import { describe, it } from "node:test";
import { assertMatch } from "@std/assert";
import {
  findBlock,
  LOST_QUORUM_PAGE,
  onStorage,
  RESTORE,
  STORAGES,
} from "../../support/e2e/docs/runbooks.ts";
import { withSite } from "../../support/e2e/docs/shell_pages.ts";
import { scaled } from "../../support/effort.ts";
import { requires } from "../../support/requires.ts";
import { kvOnStorage } from "./kv_service.ts";

const SHELL = requires("linux", "curl", "openssl");
/** Server 1 is the whole cluster, so it needs no peer to become ready. */
const ALONE = "echo MEMBERS=127.0.0.1:9001 >server-1.env";
const START = "ssh server-1 systemctl start orders";
const KILL = 'end KILL "$(cat units/1)"';
const LOG = 'cat "$(cat units/1)"';

describe("a restore into the wrong kind of storage", () => {
  for (const kind of STORAGES) {
    const { adapt, prelude } = onStorage(kind);
    const mistakes = kind === "wal" ? [onStorage("sqlite").adapt(RESTORE)] : [
      // The command as printed.
      RESTORE,
      adapt(RESTORE).replace(`--storage ${kind}`, ""),
    ];
    if (kind !== "wal") {
      // The right file, written by the other engine.
      const other = kind === "sqlite" ? "deno-kv" : "sqlite";
      const command = adapt(RESTORE).replace(kind, other);
      mistakes.push(`(${onStorage(other).prelude}; ${command})`);
    }

    it(
      `stops a member on ${kind}, even without join`,
      SHELL,
      () =>
        withSite(prelude, async (run) => {
          await run(`${ALONE}; ${START}; order coffee
            balsa backup orders.backup
            lose 1
            echo DEPLOYMENT=orders-2 >>server-1.env`);
          for (const mistake of mistakes) {
            await run(`${mistake}\n${START}`);
            const log = await run(`${LOG}; rm -r data/server-1`);
            assertMatch(
              log,
              /restore again.*--storage[^]*^exit code [1-9]/m,
              log,
            );
          }
          await run(`${adapt(RESTORE)}\n${START}; has_data 1`);
        }),
    );
  }
});

describe("Recover from code", () => {
  const service = Deno.readTextFileSync("tests/support/e2e/docs/orders.ts");
  const imports = `import { readFileSync } from "node:fs";
    import { forceNewClusterFrom } from "@balsa/raft/recovery";`;
  const program = imports + service.replace(
    /^const member = .*?exitWithError\);$/ms,
    findBlock(LOST_QUORUM_PAGE, "startMember")
      .replace(/"[0-9a-f]{32}"/, 'readFileSync("storage-id", "utf8").trim()')
      .replace("await startMember", "const member = $&"),
  );

  for (const kind of STORAGES) {
    it(
      `recovers ${kind} once, however often the member starts`,
      SHELL,
      () =>
        withSite(onStorage(kind).prelude, async (run) => {
          assertMatch(program, /await forceNewClusterFrom/);
          const start = `(
            ORDERS="${Deno.execPath()} run -A --config $ROOT/deno.json main.ts"
            ssh server-3 systemctl start orders
            grep ^ready "$(cat units/3)"
          )`;
          await run(`cat >main.ts <<'END'\n${program}\nEND
            cluster; lose 1 2
            ssh server-3 systemctl stop orders
            ${onStorage(kind).adapt("storage_id data/server-3 >storage-id")}
            mv data/server-3 data/old
            ${start}
            tea=$(fetch 127.0.0.1:8003/orders --data tea | grep -oP '(?<="result":)[0-9]+')
            end KILL "$(cat units/3)"
            ${start}
            for n in 1 2; do
              printf "DEPLOYMENT=orders-2\\nJOIN=true\\n" >server-$n.env
              ssh server-$n systemctl start orders
            done
            has_data 1 2 3
            test "$(fetch 127.0.0.1:8001/orders/$tea)" = tea`);
        }),
    );
  }
});

/** A command that writes data, and how to tell its progress. */
interface Tool {
  readonly command: string;
  /** Puts the data in place that the command starts from. */
  readonly reset: string;
  /** Matches a file in `data` as soon as the command writes. */
  readonly firstFile: string;
  /** The error of a rerun if the kill came too late. */
  readonly finished: RegExp;
}

const TOOLS: Readonly<Record<string, Tool>> = {
  "restore": {
    command: RESTORE,
    reset: "rm -rf data/*",
    firstFile: "server-1",
    finished: /already restored/,
  },
  "force-new-cluster": {
    command: findBlock(LOST_QUORUM_PAGE, "--deployment orders-2 \\")
      .replace("-3", "-1"),
    reset: "rm -rf data/*; cp -a survivor data/server-1",
    firstFile: "*part*",
    finished: /Cannot force a new cluster.*"orders-2"/,
  },
};

/** Large values, so that a tool spends some time between its first and last write. */
const FILL = `
  openssl rand -hex 250000 >value
  for key in $(seq 12); do fetch -X PUT 127.0.0.1:8001/kv/$key --data-binary @value; done`;
const HAS_ALL_DATA = `
  has_data 1
  for key in $(seq 12); do fetch 127.0.0.1:8001/kv/$key | cmp - value; done`;

for (const [name, tool] of Object.entries(TOOLS)) {
  describe(`kill -9 of balsa ${name}`, () => {
    for (const kind of STORAGES) {
      const { adapt, prelude } = kvOnStorage(kind);

      it(
        `on ${kind} exposes no partial data, and a rerun finishes`,
        SHELL,
        (t) =>
          withSite(prelude, async (run) => {
            await run(`cluster; ${FILL}; ${HAS_ALL_DATA}
              balsa backup orders.backup
              ${KILL}; lose 2 3; cp -a data/server-1 survivor
              printf "DEPLOYMENT=orders-2\\nJOIN=true\\n" >>server-1.env`);
            // Expand the storage id once, because the command changes it. After
            // "=", `run` leaves it alone.
            const command = (await run(`echo ${adapt(tool.command)}`))
              .replace("balsa", "$BALSA").replace(
                "--storage-id ",
                "--storage-id=",
              );
            // Loading the program takes longer than its work, so skip that part.
            const begin = `${tool.reset}
              ${command} & pid=$!
              until find data -name '${tool.firstFile}' | grep -q .; do
                kill -0 $pid || break
              done`;
            const workNs = await run(`{ ${begin}
              began=$(date +%s%N); wait $pid; } >output 2>&1 || { cat output; exit 1; }
              echo $(($(date +%s%N) - began))`);

            const rounds = scaled(10);
            for (let round = 0; round < rounds; round++) {
              const part = (round + Math.random()) / rounds;
              const seconds = (part * Number(workNs) / 1e9).toFixed(3);
              // The member runs on a copy, because it would clean up for the rerun.
              const log = await run(`{ ${begin}
                sleep ${seconds}; kill -9 $pid || true; wait $pid || true
                } >/dev/null 2>&1
                mv data killed; cp -a killed data; ${START}; ${LOG}`);
              t.diagnostic(`after ${seconds} s: ${log.split("\n")[0]}`);
              if (/^ready/m.test(log)) await run(HAS_ALL_DATA);
              const rerun = await run(`${KILL}; rm -r data; mv killed data
                ${command} || echo refused`);
              if (rerun.endsWith("refused")) assertMatch(rerun, tool.finished);
              await run(`${START}; grep ^ready "$(cat units/1)"
                ${HAS_ALL_DATA}; ${KILL}`);
            }
          }),
      );
    }
  });
}
