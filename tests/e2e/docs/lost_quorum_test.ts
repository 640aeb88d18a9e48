/** One recovery runbook on one database. tests/verify/docs has the others. */
import {
  LOST_QUORUM_PAGE,
  onStorage,
  RECOVERY,
} from "../../support/e2e/docs/runbooks.ts";
import { describePages } from "../../support/e2e/docs/shell_pages.ts";

describePages("the lost quorum runbook on SQLite", {
  ...onStorage("sqlite"),
  pages: [LOST_QUORUM_PAGE],
  situations: { "Lost quorum": RECOVERY.situations["Lost quorum"] },
  outcomes: RECOVERY.outcomes,
});
