/**
 * Sets up cbor-x to read what `CborWriter` writes.
 *
 * Each build of cbor-x keeps its size limits and its tags in module variables.
 * `decode-no-eval` shares none of them with the entry point `cbor-x`, which an
 * application may configure. It also does not probe for `eval`, which a page's
 * Content Security Policy would report.
 *
 * @module
 */
import { addExtension, Decoder } from "cbor-x/decode-no-eval";
import { viewOf } from "../util/bytes.ts";
import { fromCodeUnits } from "../util/utf8_text.ts";
import {
  LONG_BIGINT_TAG,
  NULL_PROTOTYPE_TAG,
  RAW_TEXT_TAG,
} from "./cbor_writer.ts";

export type { Decoder };

const OPTIONS = { useRecords: false, mapsAsObjects: true, int64AsNumber: true };

/** With `copyBuffers`, byte fields are copies instead of views of the input. */
export function createDecoder(options: { copyBuffers: boolean }): Decoder {
  // The types also require `Class` and `encode`, but this build has no encoder.
  const add = (tag: number, decode: (content: never) => unknown) =>
    addExtension({ tag, decode } as never);
  add(RAW_TEXT_TAG, rawText);
  add(LONG_BIGINT_TAG, longBigint);
  add(NULL_PROTOTYPE_TAG, (object) => Object.setPrototypeOf(object, null));
  return new Decoder({ ...OPTIONS, ...options });
}

/** Decodes a sign byte, followed by the content of a standard bigint. */
function longBigint(bytes: Uint8Array): bigint {
  const value = BigInt(`0x0${bytes.subarray(1).toHex()}`);
  return bytes[0] === 0 ? value : -1n - value;
}

/** Decodes text that was written as UTF-16 code units. */
function rawText(bytes: Uint8Array): string {
  const view = viewOf(bytes);
  const units = new Uint16Array(bytes.length >> 1);
  for (let at = 0; at < units.length; at++) units[at] = view.getUint16(2 * at);
  return fromCodeUnits(units);
}
