/** Opens the objects that earlier releases have stored, and restores their backups. */
import { describeApp } from "../../support/golden/apps/frozen.ts";
import { OBJECTS } from "../../support/golden/apps/objects.ts";

describeApp(OBJECTS);
