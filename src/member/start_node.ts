/**
 * Starts a host and one group with a single call.
 *
 * @module
 */
import { copyOptions } from "../host/first_start.ts";
import { startReloadable } from "../host/hot_reload.ts";
import {
  DEFAULT_TICK_MS,
  type GroupOptions,
  type RaftHostOptions,
} from "../host/options.ts";
import {
  GROUP_OPTIONS,
  groupSettings,
  HOST_OPTIONS,
} from "../host/settings.ts";
import { checkOptions } from "../util/option_checks.ts";
import type { RaftGroup } from "../host/raft_group.ts";
import { RaftHost, SEAMS } from "../host/raft_host.ts";

/**
 * Starts a host with one group. Stopping the group also stops the host, its
 * transport and its storage.
 *
 * @throws {TypeError | RangeError} If an option is wrong.
 * @throws {RaftError} The same codes as `RaftHost.start` and
 * `RaftHost.startGroup`.
 */
export function startNode<C, R, Q, A>(
  options: RaftHostOptions & GroupOptions<C, R, Q, A>,
): Promise<RaftGroup<C, R, Q, A>> {
  return startReloadable(options, () => start(options));
}

async function start<C, R, Q, A>(
  options: RaftHostOptions & GroupOptions<C, R, Q, A>,
): Promise<RaftGroup<C, R, Q, A>> {
  checkOptions("Cannot start a member", options, {
    ...HOST_OPTIONS,
    ...GROUP_OPTIONS,
  });
  const {
    deployment,
    address,
    moved,
    clientAddress,
    storage,
    transport,
    tickMs,
    spreadLeaders,
    metrics,
    features,
    clock,
    ...rest
  } = options;
  const own = copyOptions(rest);
  // Check the group options first, so that wrong ones create no storage files.
  groupSettings(own, tickMs ?? DEFAULT_TICK_MS, transport?.maxCommandBytes);
  const host = await RaftHost.startWith({
    deployment,
    address,
    moved,
    clientAddress,
    storage,
    transport,
    tickMs,
    spreadLeaders,
    metrics,
    features,
    clock,
  }, { ...SEAMS, stopsWithGroup: true, first: own });
  try {
    return await host.startGroup(own);
  } catch (error) {
    // Ignore a failure of `stop`. The caller must get the original error.
    await host.stop().catch(() => {});
    throw error;
  }
}
