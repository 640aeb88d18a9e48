/**
 * Creates the steps that a storage runs after a crash, and the expected
 * contents after them.
 *
 * @module
 */
import type {
  GroupWrite,
  OpenedStorage,
} from "../../../src/contracts/storage.ts";
import type { Entry, TermRun } from "../../../src/core/types.ts";
import {
  command,
  createGroup,
  emptyGroup,
  metaAt,
} from "../../../src/testing/suites/storage_samples.ts";
import { type Step, stringify } from "./steps.ts";

/** A group id that no run uses. */
const NEW_GROUP = 77;

/** The parts of a group's description that {@linkcode nextBatch} changes. */
interface DescribedGroup {
  readonly group: number;
  readonly lastIndex: number;
  readonly prevTerm: number;
  readonly termRuns: readonly TermRun[];
  readonly entries: readonly unknown[];
}

interface Described {
  readonly groups: readonly DescribedGroup[];
  /** Group, metadata and data of each snapshot. */
  readonly snapshots: readonly [number, unknown, unknown][];
}

function nextEntry(
  { lastIndex, prevTerm, termRuns }: Omit<DescribedGroup, "entries">,
): Entry {
  const term = 1 + (termRuns.at(-1)?.term ?? prevTerm);
  return command(term, lastIndex + 1);
}

/**
 * Creates a batch that continues the recovered state. It appends one entry to
 * each group and creates a new group.
 */
export function nextBatch(opened: OpenedStorage): GroupWrite[] {
  return [
    ...opened.groups.map((found) => ({
      group: found.group,
      entries: [nextEntry(found)],
    })),
    createGroup(NEW_GROUP),
  ];
}

/**
 * Creates a snapshot of the first group. It includes the entry from
 * {@linkcode nextBatch}. Returns `undefined` if there were no groups.
 */
export function nextSnapshot(opened: OpenedStorage): Step | undefined {
  const found = opened.groups[0];
  if (found === undefined) return undefined;
  const { index, term } = nextEntry(found);
  const data = new Uint8Array(40).fill(index);
  const meta = metaAt(index, term);
  return { type: "snapshot", group: found.group, meta, data };
}

/** Applies {@linkcode nextSnapshot} to a description of the storage. */
export function afterSnapshot(state: string, step: Step | undefined): string {
  if (step?.type !== "snapshot") return state;
  const { groups, snapshots }: Described = JSON.parse(state);
  const { data, group, meta } = step;
  const others = snapshots.filter(([other]) => other !== group);
  return stringify({
    groups: groups.map((described) =>
      described.group === group ? { ...described, snapshot: meta } : described
    ),
    snapshots: [[group, meta, data], ...others],
  });
}

/** Applies {@linkcode nextBatch} to a description of the storage. */
export function afterNext(state: string): string {
  const { groups, snapshots }: Described = JSON.parse(state);
  const longer = groups.map((group) => {
    const entry = nextEntry(group);
    const run = { term: entry.term, firstIndex: entry.index };
    return {
      ...group,
      lastIndex: entry.index,
      termRuns: [...group.termRuns, run],
      entries: [...group.entries, entry],
    };
  });
  return stringify({
    groups: [...longer, emptyGroup(NEW_GROUP, 1)],
    snapshots,
  });
}
