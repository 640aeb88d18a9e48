/**
 * The errors of etcd's v3 API.
 *
 * @module
 */
import { isRaftError } from "@balsa/raft";
import { messageOf } from "../internal/server.ts";

/** The codes of gRPC that this server uses, with their names. */
export const CODE_NAMES = {
  0: "OK",
  1: "Canceled",
  3: "InvalidArgument",
  5: "NotFound",
  7: "PermissionDenied",
  8: "ResourceExhausted",
  9: "FailedPrecondition",
  11: "OutOfRange",
  12: "Unimplemented",
  14: "Unavailable",
  16: "Unauthenticated",
} as const;

/** A code of gRPC. */
export type StatusCode = keyof typeof CODE_NAMES;

/** A refused request, with a code of gRPC and a text for the client. */
export class EtcdError extends Error {
  readonly code: StatusCode;

  /** Clients compare the text of known errors, so it must be exactly etcd's. */
  constructor(code: StatusCode, message: string, source = "etcdserver") {
    super(`${source}: ${message}`);
    this.name = "EtcdError";
    this.code = code;
  }
}

/** Errors whose texts clients compare. */
const ERRORS = {
  emptyKey: [3, "key is not provided"],
  keyNotFound: [3, "key not found"],
  valueProvided: [3, "value is provided"],
  leaseProvided: [3, "lease is provided"],
  tooManyOperations: [3, "too many operations in txn request"],
  duplicateKey: [3, "duplicate key given in txn request"],
  tooLarge: [3, "request is too large"],
  noUserName: [3, "user name is empty"],
  wrongPassword: [3, "authentication failed, invalid user ID or password"],
  badPeerUrls: [3, "given member URLs are invalid"],
  memberNotFound: [5, "member not found"],
  leaseNotFound: [5, "requested lease not found"],
  permissionDenied: [7, "permission denied"],
  tooManyRequests: [8, "too many requests"],
  noSpace: [8, "mvcc: database space exceeded"],
  // etcd has no such limit.
  leaseFull: [8, "too many keys for one lease"],
  leaseExists: [9, "lease already exists"],
  noAuthentication: [9, "authentication is not enabled"],
  compacted: [11, "mvcc: required revision has been compacted"],
  future: [11, "mvcc: required revision is a future revision"],
  ttlTooLarge: [11, "too large lease TTL"],
  noLeader: [14, "no leader"],
  leaderChanged: [14, "leader changed"],
  timeout: [14, "request timed out"],
  stopped: [14, "server stopped"],
  invalidToken: [16, "invalid auth token"],
} as const;

/** Returns one of the known errors. */
export function etcdError(name: keyof typeof ERRORS): EtcdError {
  const [code, text] = ERRORS[name];
  return new EtcdError(code, text);
}

/** Stands for the outcome of a call whose client has left. */
export const CANCELED: EtcdError = new EtcdError(1, "request canceled");

/**
 * Converts any error. The result never has the code 2 or 13, because some
 * clients retry a write after these codes.
 */
export function toEtcdError(error: unknown): EtcdError {
  if (error instanceof EtcdError) return error;
  if (!isRaftError(error)) return new EtcdError(9, messageOf(error));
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
      return new EtcdError(3, error.message);
    case "quorumAtRisk":
      return new EtcdError(14, "unhealthy cluster");
    case "changePending":
    case "conflict":
    case "invalidChange":
    case "unknownMember":
    case "removedMember":
    case "unreachable":
      // An operator's change of the members or the leader has failed.
      return new EtcdError(9, error.message);
    default:
      return etcdError("stopped");
  }
}
