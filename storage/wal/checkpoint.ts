/**
 * Reads checkpoints. Every segment except the first begins with one, holding
 * the state of all groups without their entries, so that older segments can be
 * deleted as soon as no group needs their entries.
 *
 * @module
 */
import { decodeCbor } from "../../src/codec/cbor.ts";
import type {
  AppliedConf,
  GroupId,
  HardState,
  SnapshotMeta,
  TermRun,
} from "../../src/core/types.ts";
import { getU64 } from "../../src/util/bytes.ts";
import type { LogBounds } from "../common/log_bounds.ts";
import {
  appliedFromArray,
  asArray,
  snapshotFromArray,
} from "../common/meta_arrays.ts";
import {
  cborAt,
  HARD_STATE_BYTES,
  readHardState,
  type RecordView,
} from "./records.ts";

/** The fixed-size fields of a group's checkpoint record. */
export interface CheckpointHead extends Omit<LogBounds, "termRuns"> {
  readonly group: GroupId;
  /** Sequence of the frame that created the group. */
  readonly born: number;
  readonly hardState: HardState;
}

/** The state of a group, without the positions of its entries. */
export interface GroupCheckpoint extends CheckpointHead {
  /**
   * The terms in the log, in ascending order. The first starts at `firstIndex`.
   */
  readonly termRuns: readonly TermRun[];
  /**
   * The last installed snapshot, or the one that the group was created with.
   */
  readonly snapshot: SnapshotMeta;
  /**
   * True if `snapshot` was installed, false if the group was created with it.
   */
  readonly isInstalled: boolean;
  readonly conf: AppliedConf | undefined;
  /**
   * Cached encoding of `snapshot`, `isInstalled` and `conf`, cleared when one
   * of them changes. They rarely do, and there can be thousands of groups.
   */
  encoded: Uint8Array | undefined;
}

const FIRST_AT = 16 + HARD_STATE_BYTES;
const RUNS_AT = FIRST_AT + 28;

/** Reads the fixed-size fields of a checkpoint record. */
export function readCheckpointHead(record: RecordView): CheckpointHead {
  const { view, payload, group } = record;
  const at = payload + FIRST_AT;
  return {
    group,
    id: getU64(view, payload),
    born: getU64(view, payload + 8),
    hardState: readHardState(record, 16),
    firstIndex: getU64(view, at),
    lastIndex: getU64(view, at + 8),
    prevTerm: getU64(view, at + 16),
  };
}

/**
 * Reads a whole checkpoint record.
 *
 * @throws {Error} If the record is malformed.
 */
export function readCheckpoint(record: RecordView): GroupCheckpoint {
  const { view, payload } = record;
  const count = view.getUint32(payload + RUNS_AT - 4, true);
  const termRuns = Array.from({ length: count }, (_, i) => {
    const at = payload + RUNS_AT + 16 * i;
    return { term: getU64(view, at), firstIndex: getU64(view, at + 8) };
  });
  const cbor = decodeCbor(cborAt(record, RUNS_AT + 16 * count));
  const [snapshot, isInstalled, conf] = asArray(cbor);
  return {
    ...readCheckpointHead(record),
    termRuns,
    snapshot: snapshotFromArray(snapshot),
    isInstalled: isInstalled === true,
    conf: conf === null ? undefined : appliedFromArray(conf),
    encoded: undefined,
  };
}
