/** Runs the runbooks on the key-value example, which has named groups. */
import {
  onStorage,
  type StorageKind,
  type Variant,
} from "../../support/e2e/docs/runbooks.ts";
import { shellCommandOf } from "../../support/e2e/docs/shell_pages.ts";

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
        // The pages show one group, whereas the tools name all three here.
        .replace(
          /^(orders\.backup: .*), group 1, .*\n/,
          '$1, 3 groups\n  groups 1, "2", "3"\n',
        )
        .replace(
          /^group 1(: member .*\n) {2}its log .*/m,
          'groups 1, "2", "3"$1  the logs of all 3 groups become committed',
        ),
  };
}
