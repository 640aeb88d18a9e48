/** Runs the runbook for one tenant on the key-value example. */
import { TENANT_PAGE } from "../../support/e2e/docs/runbooks.ts";
import { describePages } from "../../support/e2e/docs/shell_pages.ts";
import { kvOnStorage } from "./kv_service.ts";

const { adapt, prelude } = kvOnStorage("wal");
const SITUATIONS = {
  "Restore earlier data": `
    cluster
    balsa backup orders.backup
    fetch -X PUT "127.0.0.1:8001/cluster/2?key=order&value=wrong"`,
  "Clone a tenant": "",
  "Move a tenant": `
    echo MEMBERS=127.0.0.1:9004 DEPLOYMENT=other >server-4.env
    ssh server-4 systemctl start orders`,
  "Undo a move": `
    balsa groups restore acme acme.backup
    rm acme.backup
    balsa groups backup acme acme.backup --final
    curl --silent "127.0.0.1:8001/cluster/2?key=order" | grep groupFenced
    balsa ready --wait 1m
    balsa restart-plan 2 --wait 1m
    ssh server-2 systemctl restart orders
    grep '^exit code 0' logs/*`,
};

function hasOrder(server: number, name: number): string {
  const url = `127.0.0.1:800${server}/cluster/${name}?key=order`;
  return `test "$(fetch "${url}")" = completed:coffee-2`;
}

describePages("the runbook for one tenant", {
  pages: [TENANT_PAGE],
  prelude,
  // The example's tenants have numbers as their names.
  adapt: (code) =>
    adapt(code).replaceAll("acme-copy", "9").replaceAll("acme", "2"),
  situations: SITUATIONS,
  shared: Object.keys(SITUATIONS),
  outcomes: {
    "Restore earlier data": "has_data 1 2 3",
    "Clone a tenant": hasOrder(2, 9),
    "Move a tenant": hasOrder(4, 2),
    "Undo a move": "has_data 1 2 3",
  },
});
