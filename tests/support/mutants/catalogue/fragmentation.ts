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
    // On Node, `read()` returns all buffered chunks. On Deno, it returns one.
    what: "a PUT whose body is complete takes a single read() for all of it",
    tests: ["tests/e2e/examples/kv/fragmentation_test.ts"],
    patches: [{
      file: "examples/kv/serve.ts",
      find: `(request) => app.fetch(request),`,
      replace: `(request, env) => app.fetch(request, env),`,
    }, {
      file: "examples/kv/routes/keys.ts",
      find: `await bodies.bytes(c.req.raw)`,
      replace: `await (async ({ incoming }) => {
        if (Number(c.req.header("content-length")) <= 65_536) {
          await Promise.resolve();
          if (incoming.complete && !incoming.destroyed) {
            return new Uint8Array(incoming.read() ?? 0);
          }
        }
        return new Uint8Array(await c.req.arrayBuffer());
      })(c.env as { incoming: import("node:http").IncomingMessage })`,
    }],
  },
  {
    id: "server-decodes-each-chunk-alone",
    hazard: "–",
    what: "a character that spans two chunks of a body is refused",
    tests: [
      "tests/integration/rpc/fragmentation_test.ts",
      "tests/integration/admin/fragmentation_test.ts",
    ],
    patches: [{
      file: "src/host/body_reader.ts",
      find: `{ stream: !isLast }`,
      replace: `{ stream: false }`,
    }],
  },
  {
    id: "client-decodes-each-chunk-alone",
    hazard: "–",
    what: "a character that spans two chunks of the feed is replaced",
    tests: ["tests/integration/rpc/fragmentation_test.ts"],
    patches: [{
      file: "src/rpc/http_stream.ts",
      find: `decoder.decode(value, { stream: true })`,
      replace: `decoder.decode(value)`,
    }],
  },
];
