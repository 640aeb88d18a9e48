/**
 * The built-in state machine in the form whose leader executes the commands.
 *
 * @module
 */
import { RaftError } from "../../../../src/contracts/errors.ts";
import type { MachineFork } from "../../../../src/contracts/machine_internals.ts";
import type {
  CommittedCommand,
  DueCommands,
  MachineVersions,
} from "../../../../src/contracts/state_machine.ts";
import type { LogIndex } from "../../../../src/core/types.ts";
import { isSame } from "../../../../src/util/is_same.ts";
import { fail } from "../../../../src/simulator/base/violation.ts";
import type {
  MachineDisk,
  Workload,
} from "../../../../src/simulator/base/workload.ts";
import {
  lastId,
  nextList,
  type RegisterCommand,
  type RegisterList,
  RegisterMachine,
  type RegisterQuery,
  type RegisterResult,
  type RegisterShares,
} from "./registers.ts";
import { setEffects } from "../../machines/effects.ts";

/** A write, together with what its leader assumed when it executed the write. */
interface RegisterEffect extends RegisterCommand {
  readonly index?: LogIndex;
  readonly before?: RegisterList;
  readonly version?: number;
}

/** The leader refuses one in this many writes, and fails on as many. */
const REFUSED_EVERY = 41;

interface RegisterFork extends MachineFork {
  execute(
    request: RegisterCommand,
    entry: Parameters<MachineFork["execute"]>[1],
  ): RegisterEffect;
}

/** No client uses this key. Its list contains the version of the state. */
const VERSION_KEY = 1_000;

/** A no-op write with which an idle leader raises the version. */
const RAISE: RegisterCommand = {
  type: "put",
  id: 0,
  key: VERSION_KEY + 1,
  expect: 0,
  padding: "",
};

/** Returns the machines of a run. They have versions if there are several releases. */
export function forkingRegisters(
  { isDurable }: RegisterShares,
  releaseCount: number,
): Pick<
  Workload<RegisterCommand, RegisterResult, RegisterQuery, RegisterList>,
  "machine"
> {
  return {
    machine(disk, owner) {
      const own = isDurable ? disk : undefined;
      return releaseCount === 1
        ? new ForkingRegisters(own)
        : new VersionedRegisters(own, owner?.release ?? 1);
    },
  };
}

/** Checks that each effect follows from the state before its entry. */
class ForkingRegisters extends RegisterMachine {
  constructor(disk: MachineDisk | undefined) {
    super(disk);
    setEffects(this, { fork: () => this.fork() });
  }

  protected fork(): RegisterFork {
    const written = new Map<number, RegisterList>();
    return {
      execute: (request, { index }) => {
        // A retry has another index, so it usually succeeds.
        const fate = (request.id + index) % REFUSED_EVERY;
        if (fate === 0) throw new RaftError("unsupported", "Refused");
        const before = written.get(request.key) ?? this.query(request);
        written.set(request.key, nextList(request, before));
        if (fate === 1) throw new Error("Failed halfway");
        return { ...request, index, before };
      },
    };
  }

  /** Effects have up to three events, so that cursors point into entries. */
  eventsOf(effect: RegisterEffect): RegisterEffect[] {
    return Array.from(
      { length: effect.id % 4 },
      (_, key) => ({ ...effect, key }),
    );
  }

  override apply(
    entries: readonly CommittedCommand<RegisterEffect>[],
  ): RegisterResult[] {
    return entries.flatMap((entry) => {
      const { command: effect, index } = entry;
      const before = this.query(effect);
      if (effect.index !== index || !isSame(effect.before, before)) {
        fail(
          "stateMachineSafety",
          `The effect at index ${index} follows the list [${before}], but its leader executed it at index ${effect.index} after [${effect.before}]`,
        );
      }
      return super.apply([entry]);
    });
  }
}

/** Leaves it to the host to keep requests away from an outdated release. */
class VersionedRegisters extends ForkingRegisters {
  readonly #own: number;

  constructor(disk: MachineDisk | undefined, own: number) {
    super(disk);
    this.#own = own;
    setEffects(this, {
      fork: () => this.fork(),
      versions: () => this.versions,
    });
  }

  get versions(): MachineVersions {
    const stored = lastId(this.query({ key: VERSION_KEY }));
    return { own: this.#own, stored, oldest: stored };
  }

  dueCommands(): DueCommands<RegisterCommand> {
    const { own, stored } = this.versions;
    return { commands: stored > 0 && stored < own ? [RAISE] : [] };
  }

  protected override fork(): RegisterFork {
    const fork = super.fork();
    return {
      execute: (request, entry) => ({
        ...fork.execute(request, entry),
        version: this.#own,
      }),
    };
  }

  override apply(
    entries: readonly CommittedCommand<RegisterEffect>[],
  ): RegisterResult[] {
    return entries.flatMap((entry) => {
      const { command: { version: id = 0 }, index } = entry;
      const { stored } = this.versions;
      if (id < stored) {
        fail(
          "stateMachineSafety",
          `A leader with version ${id} executed the effect at index ${index}, but the state has version ${stored}`,
        );
      }
      if (id > stored) {
        const before = this.query({ key: VERSION_KEY });
        const command = { ...RAISE, key: VERSION_KEY, id, index, before };
        super.apply([{ ...entry, command }]);
      }
      return super.apply([entry]);
    });
  }
}
