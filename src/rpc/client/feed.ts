/**
 * Follows the change feed over HTTP, and reconnects when a connection ends.
 *
 * @module
 */
import { fromOwnJson } from "../../codec/json.ts";
import { isRaftError } from "../../contracts/errors.ts";
import type { FeedItem } from "../../host/options.ts";
import { isLocalError } from "../../util/fetch_errors.ts";
import { sleep } from "../../util/timers.ts";
import { backoffMs } from "./failover.ts";
import { type HttpContext, readHeaders } from "./http.ts";
import { createStreamFailover, openStream } from "./stream.ts";
import { needsOtherRelease, TIMEOUT_MS } from "../protocol.ts";
import { takeSlot, untilVisible } from "./stream_slots.ts";

export async function* follow<E>(
  context: HttpContext,
  after: string | undefined,
  signal: AbortSignal,
): AsyncIterable<FeedItem<E>> {
  const { clock } = context;
  const failover = createStreamFailover(context);
  const memberCount = failover.addresses.length;
  let hasConnected = false;
  let failures = 0;
  let refusals = 0;
  while (!signal.aborted) {
    // Even a hidden tab connects once, to learn where its feed begins.
    if (hasConnected) await untilVisible(signal);
    const timeoutMs = hasConnected ? Infinity : TIMEOUT_MS;
    const slot = await takeSlot(context, signal, timeoutMs);
    // `exact` keeps the `undefined` properties and null prototypes of events.
    const query = new URLSearchParams({ exact: "" });
    if (after !== undefined) query.set("after", after);
    const messages = openStream(context, failover, {
      search: `?${query}`,
      headers: () => readHeaders(context, slot.signal),
      deadline: clock.now() + timeoutMs,
      signal: slot.signal,
      slot,
    });
    try {
      for await (const { data, event, id } of messages) {
        hasConnected = true;
        if (event === undefined && id !== undefined) {
          yield { event: fromOwnJson(JSON.parse(data)) as E, cursor: id };
        }
        after = id ?? after;
        // `start` is no sign of progress: a member sends it before it finds out
        // whether it still has the next event.
        if (event !== "start") failures = refusals = 0;
      }
      if (slot.signal.aborted) continue;
    } catch (error) {
      // Another member may have a longer history.
      const isFinal = isRaftError(error, "compacted")
        ? ++refusals >= memberCount
        : isLocalError(error) || isRaftError(error) &&
            (!error.retryable || needsOtherRelease(error.code) ||
              !hasConnected);
      if (isFinal) throw error;
    } finally {
      slot.end();
    }
    const pauseMs = backoffMs(Math.floor(failures++ / memberCount));
    await sleep(pauseMs * clock.random(), { clock, signal });
  }
}
