/**
 * Runs admin operations on other members over the Raft transport, which
 * requires neither their HTTP addresses nor their tokens.
 *
 * @module
 */
import * as z from "zod";
import { isRaftError, messageOf } from "../../contracts/errors.ts";
import type { AnyGroup } from "../../host/raft_group.ts";
import type { HostView } from "./host_view.ts";
import { describeFailure, HttpError, unavailable } from "../http_error.ts";
import { errorSchema } from "../schemas.ts";
import { isInstance } from "../../util/realm.ts";

/**
 * Added to the timeout of a remote call, so that the remote error, which has
 * the reason, arrives before the local timeout.
 */
export const MARGIN_MS = 1_000;

/** The member that runs an operation, and how long the caller waits. */
export interface Target {
  readonly group: number;
  readonly id: number;
  readonly timeoutMs: number;
}

/**
 * Runs an operation on a local or remote member.
 *
 * @throws {HttpError} 503 `unreachable` if the member does not respond.
 */
export type PeerOperation<Input, Output> = (
  target: Target,
  input: Input,
) => Promise<Output>;

/** An operation must tolerate duplicate requests. */
interface OperationSpec<Input, Output> {
  readonly input: z.ZodType<Input>;
  readonly output: z.ZodType<Output>;
  /** True for a mutation, which only members of the group may request. */
  readonly changes?: boolean;
  /** True if `run` uses state, which only the host's first admin app keeps. */
  readonly hasState?: boolean;
  run(member: AnyGroup, input: Input): Output | Promise<Output>;
}

const requestSchema = z.object({
  group: z.int(),
  id: z.int(),
  clusterId: z.number(),
  input: z.unknown(),
});
const failureSchema = z.object({
  status: z.int().min(400).max(599),
  body: errorSchema,
});

/**
 * Serves an operation to peers, and returns a function that calls it on any
 * member.
 */
export function shareOperation<Input, Output>(
  view: HostView,
  operation: string,
  definition: OperationSpec<Input, Output>,
): PeerOperation<Input, Output> {
  const name = `balsa.admin.${view.first}.${operation}`;
  try {
    view.host.respond(
      name,
      (data, from) => handle(view, definition, data, from),
    );
  } catch (error) {
    // Another admin app on this host has already registered the handler.
    if (!isInstance(error, RangeError)) throw error;
  }
  const responseSchema = z.union([
    z.object({ failure: failureSchema }),
    z.object({ value: definition.output }),
  ]);
  return async ({ group, id, timeoutMs }, input) => {
    const own = view.get(group);
    if (id === own.id && !definition.hasState) {
      return await definition.run(own, input);
    }
    const { conf: { clusterId }, members } = own.status();
    const address = members.find((member) => member.id === id)?.address;
    if (address === undefined) throw unknownMember(`ask member ${id}`);
    const request = { group, id, clusterId, input };
    const response = await view.host.request(address, name, request, {
      timeoutMs,
    }).then(responseSchema.parse).catch((error) => {
      const reason = isRaftError(error, "responderFailed")
        ? `it may have no admin app: ${error.message}`
        : messageOf(error);
      const failure = unavailable(
        "unreachable",
        `Cannot ask member ${id}: ${reason}`,
        definition.changes ? { outcome: "unknown" } : {},
      );
      failure.cause = error;
      throw failure;
    });
    if ("value" in response) return response.value;
    const { body: { error: { code, message, ...details } }, status } =
      response.failure;
    throw status === 503
      ? unavailable(code, message, details)
      : new HttpError(status, code, message, { details });
  };
}

/**
 * Asks all members of a group, and `own` even if it has not joined yet. Returns
 * the responses that arrive in time, and the members that have sent none.
 */
export async function askAll<Output>(
  own: AnyGroup,
  ask: PeerOperation<null, Output>,
  timeoutMs: number,
): Promise<{ responses: Output[]; missing: number[] }> {
  const { group, members } = own.status();
  const ids = [...new Set(members.map(({ id }) => id)).add(own.id)];
  const results = await Promise.all(
    ids.map((id) => ask({ group, id, timeoutMs }, null).catch(() => undefined)),
  );
  const responses = results.filter((result) => result !== undefined);
  return {
    responses,
    missing: ids.filter((_, at) => results[at] === undefined),
  };
}

/** Returns true if an operation reached a host that does not serve it. */
export function hasNoAdminApp({ cause }: Error): boolean {
  return isRaftError(cause, "responderFailed");
}

export function unknownMember(action: string): HttpError {
  const message = `Cannot ${action}: the group has no such member`;
  return new HttpError(400, "unknownMember", message);
}

async function handle<Input, Output>(
  view: HostView,
  { changes = false, input: schema, run }: OperationSpec<Input, Output>,
  data: unknown,
  from: string,
): Promise<unknown> {
  try {
    const { clusterId, group, id, input } = requestSchema.parse(data);
    const member = view.get(group);
    const { conf, members } = member.status();
    // A member knows no cluster id until it has received its first data.
    const isSameCluster = [0, conf.clusterId].includes(clusterId) ||
      conf.clusterId === 0;
    if (member.id !== id || !isSameCluster) {
      const who = isSameCluster ? `member ${member.id}` : "another cluster";
      const message = `Cannot ask member ${id}: ${who} responds at its address`;
      throw unavailable("unreachable", message);
    }
    if (changes && !members.some(({ address }) => address === from)) {
      const message =
        `Cannot ask member ${id}: it knows no member at "${from}"`;
      throw unavailable("notMember", message);
    }
    return { value: await run(member, schema.parse(input)) };
  } catch (error) {
    return { failure: describeFailure(error, changes ? "POST" : "GET") };
  }
}
