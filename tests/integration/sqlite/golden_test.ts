/** Opens the databases that earlier releases left after `kill -9`, and their backups. */
import { DATABASES } from "../../support/golden/apps/databases.ts";
import { describeApp } from "../../support/golden/apps/frozen.ts";

DATABASES.forEach(describeApp);
