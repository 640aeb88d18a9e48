/**
 * The calls of `member.commands` return no log index, share entries and may be
 * identical. So each one carries a unique tag, which the machine must not see.
 *
 * @module
 */
import {
  BATCH,
  type Batch,
  type CallOutcome,
  decodeBatch,
  encodeBatch,
} from "../../codec/batch.ts";
import { encodeCbor } from "../../codec/cbor.ts";
import type { NamedCall, Reply } from "../../contracts/named_calls.ts";
import { isRecord } from "../../util/is_object.ts";

/** A request split from its tags. */
export interface Untagged {
  readonly request: unknown;
  /** One for each call. Timers and migrations have no tag. */
  readonly tags: readonly (number | undefined)[];
  /** The decoded request, if it is a batch. */
  readonly batch?: Batch<unknown>;
}

export function addTag({ input, ...call }: NamedCall, tag: number): NamedCall {
  return { ...call, input: { $tag: tag, input } };
}

/** Recovers the workload's original calls. */
export function removeTags(request: unknown): Untagged {
  const { input, ...call } = isRecord(request) ? request : {};
  if (call.name === BATCH) {
    const tagged = decodeBatch(input);
    const calls = tagged.calls.map(removeTags);
    const batch = { ...tagged, calls: calls.map((call) => call.request) };
    const tags = calls.flatMap((call) => call.tags);
    return { request: toRequest(batch), tags, batch };
  }
  return isRecord(input) && typeof input.$tag === "number"
    ? { request: { ...call, input: input.input }, tags: [input.$tag] }
    : { request, tags: [undefined] };
}

/** Returns the outcome of each call that was not cut. */
export function splitReply(
  { batch }: Untagged,
  reply: unknown,
): readonly CallOutcome[] {
  if (batch === undefined) return [reply as Reply];
  return (reply as Reply<CallOutcome[]>).value ?? [];
}

/** Returns a request that runs just the first calls, on any fork. */
export function keepFirst(untagged: Untagged, count: number): Untagged {
  if (untagged.batch === undefined) return untagged;
  const calls = untagged.batch.calls.slice(0, count);
  const batch = { ...untagged.batch, calls, isChained: false };
  return { ...untagged, request: toRequest(batch), batch };
}

function toRequest(batch: Batch<unknown>): NamedCall {
  const calls = batch.calls.map((call) => encodeCbor([call]));
  return encodeBatch({ ...batch, calls });
}
