/**
 * Bugs that show only if a request arrives in pieces.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

export const FRAGMENTATION_BUGS: readonly Mutant[] = [
  {
    id: "example-stores-the-first-chunk",
    hazard: "–",
    what: "a PUT takes the first chunk of its body for all of it",
    tests: ["tests/e2e/examples/kv/fragmentation_test.ts"],
    patches: [{
      find: `await bodies.bytes(c.req.raw)`,
      replace: `(await c.req.raw.body?.getReader().read())?.value ??
        new Uint8Array()`,
    }],
  },
  {
    id: "server-decodes-each-chunk-alone",
    hazard: "–",
    what: "a character that spans two chunks of a body is refused",
    tests: [
      "tests/integration/rpc/http/fragmentation_test.ts",
      "tests/integration/admin/listener/fragmentation_test.ts",
    ],
    patches: [{
      find: `{ stream: !isLast }`,
      replace: `{ stream: false }`,
    }],
  },
  {
    id: "client-decodes-each-chunk-alone",
    hazard: "–",
    what: "a character that spans two chunks of the feed is replaced",
    tests: ["tests/integration/rpc/http/fragmentation_test.ts"],
    patches: [{
      file: "src/rpc/client/http.ts",
      find: `decoder.decode(chunk, { stream: true })`,
      replace: `decoder.decode(chunk)`,
    }],
  },
];
