/**
 * Runs a seed with one of our own workloads: the registers or the bank.
 *
 * @module
 */
import { MarkCounter } from "../../../src/simulator/base/marks.ts";
import { SimRandom } from "../../../src/simulator/base/prng.ts";
import type { CheckName } from "../../../src/simulator/base/violation.ts";
import type { AnyWorkload } from "../../../src/simulator/base/workload.ts";
import { drawOptions } from "../../../src/simulator/options/draw_options.ts";
import type {
  InternalSimOptions,
  Overrides,
} from "../../../src/simulator/options/options.ts";
import { applyOverrides } from "../../../src/simulator/options/overrides.ts";
import {
  runWorkload,
  type SimResult,
} from "../../../src/simulator/simulate.ts";
import type { WorldExtras } from "../../../src/simulator/world/world.ts";
import { newProtocolNemesis } from "./attacks/nemesis_protocol.ts";
import { checkProtocol } from "./checks/protocol.ts";
import { watchCoverage } from "./coverage.ts";
import {
  addMarks,
  type BankMark,
  type Coverage,
  type Mark,
  type RemoteMark,
} from "./marks.ts";
import {
  BANK_ENTRY_BYTES,
  bankWorkload,
  FAULTS,
  setUpBank,
} from "./workloads/bank.ts";
import { forkingRegisters } from "./workloads/forking_registers.ts";
import { drawRegisterShares, registerWorkload } from "./workloads/registers.ts";
import { startSaltReader } from "./workloads/salt_reader.ts";
import {
  drawStateKinds,
  isStateKind,
  setUpWrongStates,
} from "./workloads/wrong_states.ts";

interface BuiltinOptions extends InternalSimOptions {
  readonly host: InternalSimOptions["host"] & {
    /** Runs the bank instead of the registers. */
    readonly definedMachine: boolean;
    /** Makes the leader execute register commands and replicate their effects. */
    readonly forkingMachine: boolean;
    /** Number of releases of the bank or the forking registers. */
    readonly releaseCount: number;
  };
}

export type BuiltinOverrides = Overrides<Omit<BuiltinOptions, "seed">>;

export interface BuiltinRun extends WorldExtras {
  readonly seed: number;
  readonly overrides?: BuiltinOverrides | undefined;
  /** Checks to disable, see {@linkcode checkProtocol}. */
  readonly mute?: readonly CheckName[] | undefined;
}

export interface BuiltinResult extends SimResult {
  readonly marks: Coverage;
}

export async function runBuiltin(run: BuiltinRun): Promise<BuiltinResult> {
  const options = resolveOptions(run);
  const marks = new MarkCounter<Mark | BankMark | RemoteMark>();
  const result = await runWorkload(options, createWorkload(options), {
    ...run,
    newChanger: newProtocolNemesis,
    addActors(world) {
      setUpWrongStates(world);
      watchCoverage(world, checkProtocol(world, run.mute), marks);
      if (!options.host.definedMachine) return;
      setUpBank(world, marks, drawFault(options));
      for (const group of world.groups) startSaltReader(group, marks);
    },
  });
  return { ...result, marks: addMarks(marks.counts(), result.marks) };
}

/** Draws the options of the seed, and applies the overrides. */
export function resolveOptions(
  { overrides = {}, seed }: BuiltinRun,
): BuiltinOptions {
  const drawn = drawOptions(seed);
  const definedMachine = new SimRandom(seed).fork("bank").chance(0.2);
  const host = {
    ...drawn.host,
    forkingMachine: new SimRandom(seed).fork("effects").chance(0.4),
    definedMachine,
    hasSmallQuotas: definedMachine &&
      new SimRandom(seed).fork("quotas").chance(0.3),
    sharedBytes: new SimRandom(seed).fork("shared").pick([
      0,
      0,
      0,
      0,
      0,
      0,
      1_000,
      8_000,
    ]),
    releaseCount: new SimRandom(seed).fork("releases").pick([1, 1, 2, 3]),
  };
  const core = { ...drawn.core };
  if (overrides?.host?.definedMachine ?? host.definedMachine) {
    core.maxEntryBytes = Math.max(core.maxEntryBytes ?? 0, BANK_ENTRY_BYTES);
  }
  const kinds = overrides.faults?.kinds ??
    [...drawn.faults.kinds, ...drawStateKinds(seed, drawn.faults)];
  const options = applyOverrides(
    { ...drawn, core, host },
    withoutStateKinds(overrides),
  );
  if (options.host.releaseCount === 0) {
    throw new RangeError(
      "Cannot simulate: releaseCount is 0, expected at least 1",
    );
  }
  // The autopilot and the attacks on the core would get in each other's way.
  const { autopilot, byApi = true } = options.protocol;
  return {
    ...options,
    faults: { ...options.faults, kinds },
    protocol: { ...options.protocol, autopilot: autopilot && byApi },
  };
}

/** The library validates the overrides, and knows only its own faults. */
function withoutStateKinds(overrides: BuiltinOverrides): BuiltinOverrides {
  const { faults } = overrides;
  if (!faults?.kinds?.some(isStateKind)) return overrides;
  const kinds = faults.kinds.filter((kind) => !isStateKind(kind));
  return { ...overrides, faults: { ...faults, kinds } };
}

/** Only a bank with two releases has a faulty third one. */
function drawFault({ host, seed }: BuiltinOptions) {
  if (host.releaseCount !== 2) return undefined;
  return new SimRandom(seed).fork("fault").pick(FAULTS);
}

function createWorkload(options: BuiltinOptions): AnyWorkload {
  const { host, seed } = options;
  const { releaseCount } = host;
  if (host.definedMachine) {
    return bankWorkload(releaseCount, drawFault(options));
  }
  const random = new SimRandom(seed).fork("workload");
  const shares = drawRegisterShares(random, host.durableMachine ?? false);
  const workload = registerWorkload(shares);
  return host.forkingMachine
    ? { ...workload, ...forkingRegisters(shares, releaseCount), releaseCount }
    : workload;
}
