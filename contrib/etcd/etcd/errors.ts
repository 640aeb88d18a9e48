/**
 * The errors of etcd's v3 API.
 *
 * @module
 */
import { isRaftError } from "@balsa/raft";
import { messageOf } from "../util/errors.ts";

/** The gRPC status codes in use. Their names are also metric labels. */
export const Status = {
  OK: 0,
  Canceled: 1,
  InvalidArgument: 3,
  NotFound: 5,
  PermissionDenied: 7,
  ResourceExhausted: 8,
  FailedPrecondition: 9,
  OutOfRange: 11,
  Unimplemented: 12,
  Unavailable: 14,
  Unauthenticated: 16,
} as const;

export type StatusCode = typeof Status[keyof typeof Status];

/** An error that is sent to the client as a gRPC status. */
export class EtcdError extends Error {
  readonly code: StatusCode;

  /** Clients match known errors by message, so it must be exactly etcd's. */
  constructor(code: StatusCode, message: string, source = "etcdserver") {
    super(`${source}: ${message}`);
    this.name = "EtcdError";
    this.code = code;
  }
}

/** Errors that clients match by message. */
const ERRORS = {
  emptyKey: [Status.InvalidArgument, "key is not provided"],
  keyNotFound: [Status.InvalidArgument, "key not found"],
  valueProvided: [Status.InvalidArgument, "value is provided"],
  leaseProvided: [Status.InvalidArgument, "lease is provided"],
  tooManyOperations: [
    Status.InvalidArgument,
    "too many operations in txn request",
  ],
  duplicateKey: [Status.InvalidArgument, "duplicate key given in txn request"],
  tooLarge: [Status.InvalidArgument, "request is too large"],
  noUserName: [Status.InvalidArgument, "user name is empty"],
  wrongPassword: [
    Status.InvalidArgument,
    "authentication failed, invalid user ID or password",
  ],
  badPeerUrls: [Status.InvalidArgument, "given member URLs are invalid"],
  memberNotFound: [Status.NotFound, "member not found"],
  leaseNotFound: [Status.NotFound, "requested lease not found"],
  permissionDenied: [Status.PermissionDenied, "permission denied"],
  tooManyRequests: [Status.ResourceExhausted, "too many requests"],
  noSpace: [Status.ResourceExhausted, "mvcc: database space exceeded"],
  // etcd has no such limit.
  leaseFull: [Status.ResourceExhausted, "too many keys for one lease"],
  leaseExists: [Status.FailedPrecondition, "lease already exists"],
  noAuthentication: [
    Status.FailedPrecondition,
    "authentication is not enabled",
  ],
  compacted: [Status.OutOfRange, "mvcc: required revision has been compacted"],
  future: [Status.OutOfRange, "mvcc: required revision is a future revision"],
  ttlTooLarge: [Status.OutOfRange, "too large lease TTL"],
  noLeader: [Status.Unavailable, "no leader"],
  leaderChanged: [Status.Unavailable, "leader changed"],
  timeout: [Status.Unavailable, "request timed out"],
  stopped: [Status.Unavailable, "server stopped"],
  invalidToken: [Status.Unauthenticated, "invalid auth token"],
} as const;

export function etcdError(name: keyof typeof ERRORS): EtcdError {
  const [code, text] = ERRORS[name];
  return new EtcdError(code, text);
}

/** The outcome of a call whose client has disconnected. */
export const CANCELED: EtcdError = new EtcdError(
  Status.Canceled,
  "request canceled",
);

/**
 * Never returns `Unknown` or `Internal`, because some clients retry a write
 * after these codes.
 */
export function toEtcdError(error: unknown): EtcdError {
  if (error instanceof EtcdError) return error;
  if (!isRaftError(error)) {
    return new EtcdError(Status.FailedPrecondition, messageOf(error));
  }
  switch (error.code) {
    case "tooLarge":
      return etcdError("tooLarge");
    case "overloaded":
      return etcdError("tooManyRequests");
    case "noLeader":
    case "notLeader":
      return etcdError("noLeader");
    case "leadershipLost":
      return etcdError("leaderChanged");
    case "timeout":
      return etcdError("timeout");
    case "invalidCommand":
      return new EtcdError(Status.InvalidArgument, error.message);
    case "quorumAtRisk":
      return new EtcdError(Status.Unavailable, "unhealthy cluster");
    case "changePending":
    case "conflict":
    case "invalidChange":
    case "unknownMember":
    case "removedMember":
    case "unreachable":
      // A membership change or leadership transfer has failed.
      return new EtcdError(Status.FailedPrecondition, error.message);
    default:
      return etcdError("stopped");
  }
}
