/**
 * Finds the intact records in a damaged frame. A frame holds the writes of many
 * groups, and each record has a checksum of its own.
 *
 * @module
 */
import { RECORD_HEADER_BYTES } from "../../../storage/wal/format.ts";
import { isKnownRecord } from "../../../storage/wal/groups.ts";
import {
  isIntact,
  readRecord,
  type RecordView,
} from "../../../storage/wal/records.ts";
import { viewOf } from "../../util/bytes.ts";

/** The intact records on both sides of the damage. */
export interface IntactRecords {
  readonly before: readonly RecordView[];
  readonly after: readonly RecordView[];
}

/**
 * Returns the intact records at the start and at the end of a frame's body. The
 * records at the end count only if they reach exactly to the end of the body,
 * because a misdirected write can leave intact records of another frame (H61).
 */
export function intactRecords(body: Uint8Array, seed: number): IntactRecords {
  const view = viewOf(body);
  const readFrom = (start: number) => {
    const records: RecordView[] = [];
    let end = start;
    while (end + RECORD_HEADER_BYTES <= body.length) {
      const fits = view.getUint32(end + 4, true) <=
        body.length - end - RECORD_HEADER_BYTES;
      if (!fits || !isKnownRecord(view.getUint32(end + 8, true))) break;
      const record = readRecord(body, view, end);
      if (!isIntact(record, seed)) break;
      records.push(record);
      end = record.end;
    }
    return { records, end };
  };
  const { records: before, end: damageAt } = readFrom(0);
  for (let at = damageAt + 1; at < body.length; at++) {
    const { records, end } = readFrom(at);
    if (end === body.length) return { before, after: records };
    at = end;
  }
  return { before, after: [] };
}
