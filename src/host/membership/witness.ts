/**
 * Lets a witness run without a state machine, and keeps a member without a
 * machine from taking any other role.
 *
 * @module
 */
import { RaftError } from "../../contracts/errors.ts";
import type { ExtendedMachine } from "../../contracts/state_machine.ts";
import type { Message } from "../../core/message.ts";
import { allMembers, isWitness } from "../../core/tracker.ts";
import type { ConfState, MemberId } from "../../core/types.ts";

/** Takes the place of the machine. A witness calls none of its methods. */
export function absentMachine<C, R, Q, A, E>(): ExtendedMachine<C, R, Q, A, E> {
  const refuse = (): never => {
    throw new Error("The member was started without the option `machine`");
  };
  return {
    command: { parse: refuse },
    apply: refuse,
    query: refuse,
    snapshot: refuse,
    restore: refuse,
  };
}

export function hasCommands(message: Message): boolean {
  return message.type === "appendEntries" &&
    message.entries.some(({ type }) => type === "command");
}

/**
 * Checks the role of a member without a machine.
 *
 * @param receivesData True if the leader sends it commands or a state. This
 * reveals the role of a joining member that is not in its own configuration
 * yet.
 * @throws {RaftError} `identityMismatch` if the group expects it to keep data.
 */
export function assertNeedsNoMachine(
  { conf, id }: { readonly conf: ConfState; readonly id: MemberId },
  { receivesData = false }: { readonly receivesData?: boolean } = {},
): void {
  if (isWitness(conf, id)) return;
  if (!receivesData && !allMembers(conf).includes(id)) return;
  throw new RaftError(
    "identityMismatch",
    `Cannot run member ${id} without the option \`machine\`: it is not a witness of its group. Start it with a machine, or remove it and add a new member with the role "witness"`,
  );
}
