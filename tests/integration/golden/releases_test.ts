import { describeCrashes } from "../../support/golden/crashes.ts";
import { describeSample } from "../../support/golden/sample.ts";
import { SAMPLES } from "../../support/golden/samples.ts";

SAMPLES.forEach(describeSample);
describeCrashes("wal");
