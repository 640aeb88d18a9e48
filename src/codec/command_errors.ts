/**
 * Explains why a command cannot be encoded, in the same words on a member and in
 * a client.
 *
 * @module
 */
import { actionError, RaftError } from "../contracts/errors.ts";
import { describeRefusal } from "../contracts/state_machine.ts";
import { describePlace, NotPlainError } from "./cbor_writer.ts";
import { TooLargeError } from "./value_size.ts";

export function toCommandError(cause: unknown): RaftError {
  if (cause instanceof TooLargeError) {
    return new RaftError(
      "tooLarge",
      `Cannot propose: the command has ${cause.entryExcess}`,
      { outcome: "notAppended" },
    );
  }
  if (!(cause instanceof NotPlainError)) {
    return invalidCommand(describeRefusal(cause), cause);
  }
  // The path begins with the command's position in the entry.
  const place = describePlace(cause.path.slice(1));
  return invalidCommand(
    `${place} is ${cause.what}, expected plain data`,
    cause,
  );
}

export function invalidCommand(what: string, cause?: unknown): RaftError {
  return actionError("invalidCommand", "Cannot propose a command", what, {
    outcome: "notAppended",
    cause,
  });
}
