/**
 * Reads and checks the `versions` of a state machine.
 *
 * @module
 */
import { RaftError, type RaftErrorOptions } from "../contracts/errors.ts";
import type {
  ExtendedMachine,
  MachineVersions,
} from "../contracts/state_machine.ts";
import { describeFound } from "../util/describe_value.ts";

/**
 * Returns a copy of the machine's versions, or `null` if it has none.
 *
 * @param before The result of the previous call.
 * @param committed The `commandVersion` that the group has committed.
 * @throws {TypeError} If they are malformed, or if the machine lacks `fork`.
 */
export function readVersions(
  machine: Pick<
    ExtendedMachine<unknown, unknown, unknown, unknown>,
    "commandVersion" | "fork" | "versions"
  >,
  before: MachineVersions | null,
  committed: number,
): MachineVersions | null {
  const { commandVersion: own, fork } = machine;
  const isDeclared = fork === undefined && own !== undefined;
  const versions: MachineVersions | undefined = isDeclared
    ? { own, stored: committed, oldest: committed }
    : machine.versions;
  if (versions === undefined && before === null) return null;
  if (fork === undefined && !isDeclared) {
    throw new TypeError(
      "Cannot use the machine's versions: it lacks the method fork, expected both or neither. A machine without fork declares `commandVersion`",
    );
  }
  const read = (
    name: "own" | "stored" | "oldest" | "checkedPercent",
    min: number,
    max = Infinity,
  ) => {
    const value = versions?.[name] ?? NaN;
    if (Number.isSafeInteger(value) && value >= min && value <= max) {
      return value;
    }
    const label = isDeclared ? "`commandVersion`" : name;
    const range = max === Infinity
      ? `of at least ${min}`
      : `from ${min} to ${max}`;
    throw new TypeError(
      `Cannot use the machine's versions: ${label} is ${
        describeFound(versions?.[name])
      }, expected a whole number ${range}`,
    );
  };
  return {
    own: read("own", before?.own ?? 1, before?.own),
    stored: read("stored", 0),
    oldest: read("oldest", 0),
    ...versions?.problem !== undefined && { problem: String(versions.problem) },
    ...versions?.checkedPercent !== undefined &&
      { checkedPercent: read("checkedPercent", 0, 99) },
  };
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
  return new RaftError(
    "outdated",
    `Cannot ${action}: the member runs version ${versions?.own} of the machine, but the state has version ${versions?.stored}. Upgrade the member`,
    options,
  );
}

/** Returns the error for a release that cannot serve calls from the state. */
export function unfitError(
  action: string,
  versions: MachineVersions | null,
): RaftError | undefined {
  if (isOutdated(versions)) return outdatedError(action, versions);
  if (versions?.problem === undefined) return undefined;
  return new RaftError(
    "machineFailed",
    `Cannot ${action}: the member's release cannot use the state. Roll it back or correct it (${versions.problem})`,
  );
}

/** Returns true if the release cannot serve calls from the state. */
export function isUnfit(versions: MachineVersions | null): boolean {
  return isOutdated(versions) || versions?.problem !== undefined;
}

/** Returns true if the state is newer than the release. */
export function isOutdated(versions: MachineVersions | null): boolean {
  return versions !== null && versions.own < versions.stored;
}
