/**
 * The messages between a test and a member: one line each, on the member's
 * standard input and output. They are CBOR, because SQL has bigints and bytes.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { decodeCbor, encodeCbor } from "../../../src/codec/cbor.ts";

export type Request = [id: number, name: string, args: unknown[]];
export type Response = [id: number, value: unknown, failure?: Failure];

/** The fields of a `SqlError` or a `RaftError`. */
export interface Failure extends Error {
  /** It is `killed` if the test has killed the process. */
  readonly code?: string;
  readonly outcome?: string;
}

export function toLine(message: Request | Response): string {
  return `${Buffer.from(encodeCbor(message)).toString("base64")}\n`;
}

export function fromLine<T extends Request | Response>(line: string): T {
  return decodeCbor(new Uint8Array(Buffer.from(line, "base64"))) as T;
}
