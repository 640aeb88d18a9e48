/** Runs the runbook for one tenant on the key-value example. */
import {
  findBlock,
  RESTORE,
  RESTORE_PAGE,
  TENANT_PAGE,
} from "../../support/e2e/docs/runbooks.ts";
import {
  describePages,
  shellCommandOf,
} from "../../support/e2e/docs/shell_pages.ts";
import { kvOnStorage } from "./kv_service.ts";

const kv = kvOnStorage("wal");
/** The example's tenants have numbers as their names. */
const adapt = (code: string) =>
  kv.adapt(code).replaceAll("acme-copy", "9").replaceAll("acme", "2")
    .replaceAll("globex", "3");
const prelude = `${kv.prelude}
  west() {
    printf "MEMBERS=127.0.0.1:9004\\nDEPLOYMENT=$1\\n" >server-4.env
    ssh server-4 systemctl start orders
  }
  in_west() { balsa "$@" --endpoint http://127.0.0.1:8004; }
  interrupt_move() {
    ${shellCommandOf("tests/verify/docs/interrupted_move.ts")} \\
      "$1" http://127.0.0.1:8001 http://127.0.0.1:8004 "$2"
  }
  # The third argument is the tenant that got the order, if it is another one.
  has_order() {
    test "$(fetch "127.0.0.1:800$1/cluster/$2?key=order")" = "completed:coffee-\${3:-$2}"
  }
  refuses() { curl --silent "127.0.0.1:800$1/cluster/$2?key=order" | grep "$3"; }`;
const MOVE = findBlock(TENANT_PAGE, "balsa groups move");

describePages("the runbook for one tenant", {
  pages: [TENANT_PAGE],
  prelude,
  adapt,
  situations: {
    "Restore earlier data": `
      cluster
      balsa backup orders.backup
      fetch -X PUT "127.0.0.1:8001/cluster/2?key=order&value=wrong"`,
    "Clone a tenant": "",
    "Move a tenant": "west west",
    "Finish or cancel a move": `
      in_west groups move acme --to http://127.0.0.1:8001
      interrupt_move acme copying
      refuses 1 acme groupMoving
      balsa ready --wait 1m
      balsa restart-plan 2 --wait 1m
      ssh server-2 systemctl restart orders
      grep '^exit code 0' logs/*`,
    // The catalog and acme are from before the moves, and globex is from after its fence.
    "After a recovery": `
      cluster; west west
      balsa backup orders.backup
      ${MOVE}
      interrupt_move globex copying
      balsa groups backup globex fenced.backup
      lose 1 2 3
      ${RESTORE.replace("orders.backup", "fenced.backup --other $&")}
      ${findBlock(RESTORE_PAGE, "systemctl start")}
      has_order 1 acme; has_order 4 acme
      balsa explain --group globex | grep "the catalog has no record of that move"
      if balsa groups delete acme; then exit 1; fi
      has_order 1 acme`,
    "If the destination is lost": `
      cluster; west west
      in_west ready --wait 1m; in_west backup west.backup
      interrupt_move globex deleting
      in_west groups backup globex globex.backup
      interrupt_move acme copying
      lose 4
      balsa restore west.backup --data data/server-4 --deployment west-2 --address 127.0.0.1:9004
      west west-2
      in_west groups restore globex globex.backup
      ${MOVE} --cancel 2>&1 | grep -e "--cancel --lost=west"
      ${MOVE.replace("acme", "globex")} 2>&1 | grep -e "--force --lost=west"`,
  },
  shared: [
    "Restore earlier data",
    "Clone a tenant",
    "Move a tenant",
    "Finish or cancel a move",
  ],
  outcomes: {
    "Restore earlier data": "has_data 1 2 3",
    "Clone a tenant": "has_order 2 9 2",
    "Move a tenant": "has_order 4 2; refuses 1 2 groupMoved",
    "Finish or cancel a move": adapt(`
      has_data 1 2 3; refuses 4 acme groupMoved
      while in_west groups | grep "is arriving"; do sleep 1; done
      interrupt_move acme deleting
      ${MOVE} --cancel 2>&1 | grep "without --cancel"
      ${MOVE}
      has_order 4 acme; refuses 1 acme groupMoved`),
    "After a recovery": "refuses 1 2 noSuchGroup; has_order 4 2; has_order 1 3",
    "If the destination is lost":
      "has_order 1 2; has_order 4 3; refuses 1 3 groupMoved",
  },
});
