/**
 * Calls the bank and follows its feed through the production HTTP client, until
 * the faults end.
 *
 * @module
 */
import { formatCursor } from "../../../../src/codec/cursor.ts";
import { isRaftError } from "../../../../src/contracts/errors.ts";
import type {
  NamedCall,
  Reply,
} from "../../../../src/contracts/named_calls.ts";
import type { LogIndex, MemberId } from "../../../../src/core/types.ts";
import { createHttpClient } from "../../../../src/rpc/http_client.ts";
import { SimRandom } from "../../../../src/simulator/base/prng.ts";
import { fail } from "../../../../src/simulator/base/violation.ts";
import type { TrackedCommand } from "../../../../src/simulator/checks/command_checks.ts";
import {
  SimClock,
  SimProcess,
} from "../../../../src/simulator/platform/process.ts";
import type { Simulation } from "../../../../src/simulator/simulation.ts";
import {
  type Methods,
  toReply,
} from "../../../../src/simulator/workloads/named_calls.ts";
import { sleep } from "../../../../src/util/timers.ts";
import { BALANCER, CALLER, HttpNetwork, toUrl } from "./http_network.ts";

const MAX_THINK_MS = 1_000;

export function startRemoteClient(world: Simulation): void {
  const { marks, options, time, workload } = world;
  const random = new SimRandom(options.seed).fork("remote client");
  const group = random.pick(world.groups);
  const { commands: checks, feed } = group;
  if (checks === undefined || options.clients.count === 0) return;
  const locals = world.clientsOf(group);
  const commands = new Map<number, TrackedCommand>();
  const ending = new AbortController();
  const { signal } = ending;

  const checkOrder = (index: LogIndex, minIndex: LogIndex, by: MemberId) => {
    locals.seenIndex = Math.max(locals.seenIndex, index);
    if (index >= minIndex) return;
    fail(
      "linearizability",
      `Member ${by} served a remote call as of index ${index}, but an earlier operation had already seen index ${minIndex}`,
    );
  };
  const network = new HttpNetwork(
    group,
    random.fork("network"),
    (input) => commands.get(Object(input).$tag)?.sent(),
  );
  const clock = new SimProcess({
    host: 0,
    life: 0,
    time,
    clock: new SimClock(1),
    random: random.fork("clock"),
    turnMs: 0,
    jitterMs: 0,
    roundsDown: false,
  });
  const isBalanced = random.chance(0.5);
  const urls = isBalanced ? [BALANCER] : group.members.map(toUrl);
  const client = createHttpClient({
    addresses: urls,
    clock,
    fetch: network.fetch,
    headers: undefined,
    sharing: "task",
  });
  const send = (methods: Methods<object>, call: NamedCall) => {
    const { idempotencyKey, input, name } = call;
    const timeoutMs = random.pick([100, 2_000, 10_000]);
    const key = idempotencyKey && { idempotencyKey };
    const method = methods[name];
    if (method === undefined) throw new Error(`The client lacks ${name}`);
    return toReply(method(input, { signal, timeoutMs, ...key }));
  };

  const write = async (call: NamedCall, minIndex: LogIndex) => {
    const key = random.chance(0.4) ? `key ${commands.size}` : undefined;
    const command = checks.track({ ...call, caller: CALLER }, key);
    commands.set(command.tag, command);
    try {
      const reply = await send(client.commands, command.tagged);
      const by = network.lastSender;
      checkOrder(command.acknowledged(by, reply, redact).index, minIndex, by);
      marks.hit(isBalanced ? "remoteThroughBalancer" : "remoteThroughList");
      if (key && command.sentCount > 1) marks.hit("remoteKeyResent");
    } catch (error) {
      if (!isRaftError(error)) throw error;
      if (error.outcome === "unknown") return marks.hit("remoteOutcomeUnknown");
      marks.hit("remoteNotAppended");
      for (let i = 0; i < command.sentCount; i++) command.notAppended();
    }
  };

  const call = async () => {
    const operation = workload.next(random, group.requestCount++, []);
    const minIndex = locals.seenIndex;
    if (operation.type === "command") {
      return await write(operation.command as NamedCall, minIndex);
    }
    const query = operation.query as NamedCall;
    const input = { query, isRemote: true };
    const { value } = await send(client.queries, { ...query, input }) as Reply<
      LogIndex
    >;
    checkOrder(value ?? -1, minIndex, network.lastSender);
    marks.hit("remoteQueryServed");
  };

  const follow = async () => {
    const start = feed.lastQuery;
    const after = start?.cursor ?? formatCursor(null, 0);
    let position = start?.position ?? 0;
    let first: MemberId | undefined;
    for await (const item of client.watch({ after, signal })) {
      const by = network.lastSender;
      feed.received(by, position++, item);
      if (by !== (first ??= by)) marks.hit("remoteFeedResumed");
    }
  };

  const repeat = async (work: () => Promise<void>) => {
    for (;;) {
      await sleep(random.below(MAX_THINK_MS), { clock });
      if (signal.aborted) return;
      await work().catch((error) => {
        if (!isRaftError(error) && error !== signal.reason) time.fail(error);
      });
    }
  };
  for (const work of [call, call, follow]) void repeat(work);
  // An open feed would keep the group from quiescing.
  clock.setTimer(() => ending.abort(), options.ticks * options.clock.tickMs);
}

/** Remote callers learn nothing about a handler's bug. */
function redact(reply: unknown): unknown {
  return (reply as Reply).error?.isBug ? "bug" : reply;
}
