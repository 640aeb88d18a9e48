import { testMemoryLimit } from "./cases.ts";

testMemoryLimit("bun", ["rows of 1 kB", "rows of 100 kB"]);
