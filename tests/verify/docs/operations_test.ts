/**
 * Runs the commands of the runbooks and deployment pages on real members, and
 * compares their output with the pages. operator.sh has the shell functions, and
 * orders.ts is the service that they operate.
 *
 * `BALSA_UPDATE=1 deno task test tests/verify/docs/operations_test.ts` writes the
 * real output into the pages where it differs.
 */
import { RECOVERY, TENANT_PAGE } from "../../support/e2e/docs/runbooks.ts";
import { describePages } from "../../support/e2e/docs/shell_pages.ts";

/** For each section with commands, the shell commands that set it up. */
const SITUATIONS: Readonly<Record<string, string>> = {
  "The balsa command": "cluster",
  "Deno permissions": `
    mkdir DIR
    echo "import { runMember } from '$ROOT/tests/verify/docs/without_all_permissions.ts';
      await runMember('127.0.0.1:9001');" >main.ts`,
  "Backups": "",
  "Graceful shutdown and rolling restarts": "choose_leader 2",
  "Move a data directory": "mkdir new-disk",
  // Member 1 has just restarted. The page shows how long ago it heard from the
  // others, so it must hear from one of them before they are lost.
  "Find the problem": "catch_up 1; lose 2 3",
  "Disk full": `
    full_disk 64
    openssl rand -hex 256000 >value
    until grep -q storageFailed "$(cat units/1)"; do
      curl --silent --data-binary @value 127.0.0.1:8002/orders
      sleep 1
    done`,
  // A dropped table leaves free pages, as deleted rows do.
  "Shrink a database": `
    for id in 1 2 3; do echo STORAGE=deno-kv >server-$id.env; done
    cluster
    ssh server-1 systemctl stop orders
    sqlite3 data/server-1/deno-kv.db \
      'CREATE TABLE old AS SELECT zeroblob(20000000); DROP TABLE old'
    test "$(du -sm data/server-1 | cut -f1)" -gt 15
    ssh server-1 systemctl start orders`,
  "The state machine failed": `
    export BUG=throw
    cluster
    curl --silent --data poison 127.0.0.1:8001/orders || true`,
  "A member has diverged": `
    echo BUG=diverge >server-2.env
    cluster
    order poison`,
  "Snapshots fail": `
    export SNAPSHOT_ENTRIES=1
    full_disk 700
    openssl rand -hex 256000 >value
    order @value
    until grep 'cannot take a snapshot' "$(cat units/1)"; do sleep 0.5; done
    rm -r data/*/before-*`,
  "Data corruption": `
    cluster
    for value in 1 2 3; do
      order $value
      catch_up 2
    done
    ssh server-2 systemctl stop orders
    LC_ALL=C sed -i 0,/coffee/s//toffee/ data/server-2/0000000000000001.wal
    ssh server-2 systemctl start orders`,
  ...RECOVERY.situations,
  "Erase deleted data": "cluster",
  "Replace a member": "cluster",
  "Add or remove a server": "cluster",
  "Replace members automatically": `
    export AUTOPILOT=true
    cluster
    echo JOIN_AS=4 >server-4.env
    ssh server-4 systemctl start orders
    balsa add 4=127.0.0.1:9004 --role learner
    lose 3`,
  "Change one address": "cluster",
  "Change all addresses": `
    cluster
    for id in 1 2 3; do ssh server-$id systemctl stop orders; done`,
};

/** Sections that use the same members, one section after the other. */
const SHARED: readonly string[] = [
  "The balsa command",
  "Backups",
  "Graceful shutdown and rolling restarts",
  "Move a data directory",
  "Find the problem",
];

/** It needs named calls and Prometheus. calls_test.ts checks its table. */
const SLOW_PAGE = "docs/runbooks/slow.md";

const PAGES = [
  ...[...Deno.readDirSync("docs/runbooks")].map(({ name }) =>
    `docs/runbooks/${name}`
  ).filter((page) => page !== TENANT_PAGE && page !== SLOW_PAGE),
  "docs/deployment/admin.md",
  "docs/deployment/production.md",
];

describePages("the runbooks and deployment pages", {
  pages: PAGES,
  situations: SITUATIONS,
  outcomes: {
    ...RECOVERY.outcomes,
    "Shrink a database": `
      has_data 1
      test "$(du -sm data/server-1 | cut -f1)" -lt 5`,
  },
  needs: ["sqlite3"],
  shared: SHARED,
  prelude:
    `deno() { shift; "${Deno.execPath()}" run --config $ROOT/deno.json "$@"; }`,
});
