/**
 * Compares the version of a state machine with that of its state.
 *
 * @module
 */
import {
  actionError,
  type RaftError,
  type RaftErrorOptions,
} from "../contracts/errors.ts";
import type { MachineVersions } from "../contracts/state_machine.ts";
import { describeFound } from "../util/describe_value.ts";
import { phrase, phraseRefusal } from "../util/phrase.ts";

/**
 * Returns the versions of a machine with a `commandVersion`, or else `null`.
 *
 * @param committed The `commandVersion` that the group has committed.
 * @throws {TypeError} If `own` is malformed.
 */
export function declaredVersions(
  own: number | undefined,
  committed: number,
): MachineVersions | null {
  if (own === undefined) return null;
  if (Number.isSafeInteger(own) && own >= 1) {
    return { own, stored: committed, oldest: committed };
  }
  throw new TypeError(
    `Cannot use the machine: \`commandVersion\` is ${
      describeFound(own)
    }, expected a whole number of at least 1`,
  );
}

/**
 * Returns an `outdated` error if the state is newer than the member's release.
 */
export function outdatedError(
  action: string,
  versions: MachineVersions | null,
  options?: RaftErrorOptions,
): RaftError | undefined {
  if (!isOutdated(versions)) return undefined;
  return actionError(
    "outdated",
    `Cannot ${action}`,
    `the member runs version ${versions?.own} of the machine, but the state has version ${versions?.stored}. Upgrade the member`,
    options,
  );
}

/** Returns the error for a release that cannot serve calls from the state. */
export function incompatibleError(
  action: string,
  versions: MachineVersions | null,
): RaftError | undefined {
  if (isOutdated(versions)) return outdatedError(action, versions);
  if (versions?.problem === undefined) return undefined;
  return actionError(
    "releaseRefused",
    `Cannot ${action}`,
    phrase`the member's release was refused, because it cannot use the state. Roll it back or correct it (${
      phraseRefusal(versions)
    })`,
  );
}

/** Returns true if the release cannot serve calls from the state. */
export function isIncompatible(versions: MachineVersions | null): boolean {
  return isOutdated(versions) || versions?.problem !== undefined;
}

/** Returns true if the state is newer than the release. */
export function isOutdated(versions: MachineVersions | null): boolean {
  return versions !== null && versions.own < versions.stored;
}
