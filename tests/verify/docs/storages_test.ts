/**
 * Runs both recovery runbooks on each built-in storage. operations_test.ts runs
 * them on the pages' own service, which has a write-ahead log.
 */
import {
  onStorage,
  RECOVERY,
  STORAGES,
} from "../../support/e2e/docs/runbooks.ts";
import { describePages } from "../../support/e2e/docs/shell_pages.ts";
import { kvOnStorage } from "./kv_service.ts";

const VARIANTS = [
  ["sqlite", onStorage("sqlite")],
  ["sqlite, with balsa on Bun", onStorage("sqlite", "bun")],
  ["deno-kv", onStorage("deno-kv")],
  ...STORAGES.map((kind) =>
    [`${kind}, with the key-value example`, kvOnStorage(kind)] as const
  ),
] as const;

for (const [name, variant] of VARIANTS) {
  describePages(`the recovery runbooks on ${name}`, {
    ...RECOVERY,
    ...variant,
  });
}
