/**
 * The request size limit.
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
 * A `limits.maxEntryBytes` that fits the largest allowed request. A command is
 * larger than its request, because it includes field names.
 */
export const MAX_ENTRY_BYTES: number = REQUEST_LIMIT.highest + 2 * MIB;

/** etcd counts the header of the log entry as a part of the request. */
const ENTRY_HEADER_BYTES = 17;
/** Beyond this margin, etcd's gRPC layer rejects the request itself. */
const GRPC_MARGIN_BYTES = MIB / 2;

/**
 * Checks the protobuf size of a request.
 *
 * @throws {EtcdError} See {@linkcode sizeError}.
 */
export function checkRequestBytes(length: number, limit: number): void {
  if (length + ENTRY_HEADER_BYTES > limit) throw sizeError(length, limit);
}

/** Returns `InvalidArgument`, or `ResourceExhausted` beyond the gRPC margin. */
export function sizeError(length: number, limit: number): EtcdError {
  const most = limit + GRPC_MARGIN_BYTES;
  if (length <= most) return etcdError("tooLarge");
  const message = `received message larger than max (${length} vs. ${most})`;
  return new EtcdError(Status.ResourceExhausted, message, "grpc");
}
