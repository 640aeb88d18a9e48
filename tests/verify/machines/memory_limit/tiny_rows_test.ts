import { testMemoryLimit } from "./cases.ts";

// Tiny rows take the longest by far, and need the most memory on Deno.
testMemoryLimit("deno", ["tiny rows"]);
