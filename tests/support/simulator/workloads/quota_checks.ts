/**
 * Checks how a defined machine counts its state and enforces its quota.
 *
 * @module
 */
import type { CallOutcome } from "../../../../src/codec/batch.ts";
import { internalsOf } from "../../../../src/contracts/machine_internals.ts";
import { parseEffect } from "../../../../src/machines/define/calls.ts";
import type { TableMachine } from "../../../../src/machines/define/machine.ts";
import { describeData } from "../../../../src/testing/describe_data.ts";
import type { MarkCounter } from "../../../../src/simulator/base/marks.ts";
import { fail } from "../../../../src/simulator/base/violation.ts";
import { AMPLE_QUOTA } from "../../../../src/simulator/world/handlers.ts";
import { recountBytes } from "../../machines/define/recount.ts";

/**
 * Called before `machine` applies an effect.
 *
 * @param quota That of the leader that has executed the effect.
 * @param outcomes Those of the effect's calls.
 */
export function checkQuota(
  machine: TableMachine,
  quota: number,
  { effect, outcomes }: {
    readonly effect: unknown;
    readonly outcomes: readonly CallOutcome[];
  },
  marks: MarkCounter,
): void {
  if (quota >= AMPLE_QUOTA) return;
  const counted = internalsOf(machine).quota?.stateBytes();
  const bytes = recountBytes(machine);
  if (counted !== bytes) {
    fail(
      "stateMachineSafety",
      `A machine counts ${counted} bytes, but its rows have ${bytes}`,
    );
  }
  const { writes, events } = parseEffect(effect);
  if (bytes >= quota && writes.length > 0) marks.hit("fullStoreWritten");
  const refused = outcomes.filter((outcome) => outcome.refused === "storeFull");
  if (refused.length === 0) return;
  marks.hit("storeFull");
  if (refused.length < outcomes.length) return marks.hit("batchPartlyRefused");
  if (writes.length + events.length === 0) return;
  fail(
    "stateMachineSafety",
    `Commands that failed with storeFull have the effect ${
      describeData(effect)
    }`,
  );
}
