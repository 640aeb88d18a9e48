import {
  type EffectHooks,
  setInternals,
} from "../../../src/contracts/machine_internals.ts";

/** Makes a class replicate effects. By default, it has no versions or repairs. */
export function setEffects<Machine extends object>(
  machine: Machine,
  hooks: Pick<EffectHooks, "fork"> & Partial<EffectHooks>,
): Machine {
  const effects = { versions: () => null, isRepair: () => false, ...hooks };
  return setInternals(machine, { effects });
}
