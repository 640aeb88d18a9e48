/**
 * The limit for the size of requests.
 *
 * @module
 */
import { EtcdError, etcdError, Status } from "./errors.ts";

const MIB = 1024 * 1024;

/** The default and the highest value of the option `maxRequestBytes`. */
export const REQUEST_LIMIT: {
  readonly default: number;
  readonly highest: number;
} = { default: 1.5 * MIB, highest: 10 * MIB };

/**
 * The value of `limits.maxEntryBytes` with which a group can take requests of
 * every allowed size. A command is longer than its request, because it also
 * contains the names of its fields.
 */
export const MAX_ENTRY_BYTES: number = REQUEST_LIMIT.highest + 2 * MIB;

/** etcd counts the header of the log entry as a part of the request. */
const ENTRY_HEADER_BYTES = 17;
/** In etcd, gRPC itself refuses requests that exceed the limit by more. */
const GRPC_MARGIN_BYTES = MIB / 2;

/**
 * Checks the length of a request as protobuf.
 *
 * @throws {EtcdError} See {@linkcode sizeError}.
 */
export function checkRequestBytes(length: number, limit: number): void {
  if (length + ENTRY_HEADER_BYTES > limit) throw sizeError(length, limit);
}

/** Returns code 3 for a request that is too long, or 8 if it is much too long. */
export function sizeError(length: number, limit: number): EtcdError {
  const most = limit + GRPC_MARGIN_BYTES;
  if (length <= most) return etcdError("tooLarge");
  const message = `received message larger than max (${length} vs. ${most})`;
  return new EtcdError(Status.ResourceExhausted, message, "grpc");
}
