/** Opens the storages that a `WorkerHost` of an earlier release left, and its backup. */
import { describeApp } from "../../support/golden/apps/frozen.ts";
import { WORKERS } from "../../support/golden/apps/workers.ts";

describeApp(WORKERS);
