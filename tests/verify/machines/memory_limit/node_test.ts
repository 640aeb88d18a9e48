import { testMemoryLimit } from "./cases.ts";

testMemoryLimit("node", ["rows of 1 kB", "rows of 100 kB"]);
