import { describeSample } from "./sample.ts";
import { SAMPLES } from "./samples.ts";

SAMPLES.forEach(describeSample);
