import { describeCrashes } from "../../support/golden/crashes.ts";

describeCrashes("deno_kv");
