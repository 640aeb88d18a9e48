/**
 * The built-in state machine in the form whose leader executes the commands.
 *
 * @module
 */
import { RaftError } from "../../../contracts/errors.ts";
import type {
  CommittedCommand,
  MachineFork,
} from "../../../contracts/state_machine.ts";
import type { LogIndex } from "../../../core/types.ts";
import { isSame } from "../../../util/is_same.ts";
import { fail } from "../base/violation.ts";
import type { MachineDisk } from "../base/workload.ts";
import {
  nextList,
  type RegisterCommand,
  type RegisterList,
  RegisterMachine,
  type RegisterResult,
  type RegisterShares,
} from "./register_workload.ts";

/** A write, together with what its leader assumed when it executed the write. */
interface RegisterEffect extends RegisterCommand {
  readonly index?: LogIndex;
  readonly before?: RegisterList;
}

/** The leader declines one in this many writes, and fails on as many. */
const REFUSED_EVERY = 41;

/** Returns a function that creates the machines of a run. */
export function forkingRegisters(
  { isDurable }: RegisterShares,
): (disk: MachineDisk) => RegisterMachine {
  return (disk) => new ForkingRegisters(isDurable ? disk : undefined);
}

/** Checks that each effect follows from the state before its entry. */
class ForkingRegisters extends RegisterMachine {
  fork(): MachineFork<RegisterEffect> {
    const written = new Map<number, RegisterList>();
    return {
      execute: (request, { index }) => {
        // A retry has another index, so it usually succeeds.
        const fate = (request.id + index) % REFUSED_EVERY;
        if (fate === 0) throw new RaftError("unsupported", "Declined");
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
