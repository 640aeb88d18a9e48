/** Runs the runbooks on the key-value example, which has named groups. */
import {
  onStorage,
  type StorageKind,
  type Variant,
} from "../../support/e2e/docs/runbooks.ts";
import { shellCommandOf } from "../../support/e2e/docs/shell_pages.ts";

const NAMED_GROUP = 'orders.backup: deployment "orders", group …\n';

/** Like {@linkcode onStorage}, with the routes and groups of the example. */
export function kvOnStorage(kind: StorageKind): Variant {
  const { adapt, prelude } = onStorage(kind);
  return {
    prelude: `${prelude}
      export KV="${shellCommandOf("examples/kv/main.ts")}"
      ${Deno.readTextFileSync("tests/verify/docs/kv_service.sh")}`,
    adapt: (code) =>
      adapt(code).replaceAll(":8000/admin", ":8000")
        .replaceAll("/orders/1", "/kv/order")
        // A backup has a line for each group.
        .replace(
          /^orders\.backup: .*\n/,
          (line) => line + NAMED_GROUP.repeat(2),
        ),
  };
}
