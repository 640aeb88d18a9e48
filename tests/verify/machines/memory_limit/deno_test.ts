import { testMemoryLimit } from "./cases.ts";

testMemoryLimit("deno", ["rows of 1 kB", "rows of 100 kB"]);
