/**
 * Calls the bank and follows its feed through the production HTTP client, until
 * the faults end. Its live queries go on until their readers are stopped.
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
import { createHttpClient } from "../../../../src/rpc/client/client.ts";
import type { MarkCounter } from "../../../../src/simulator/base/marks.ts";
import { SimRandom } from "../../../../src/simulator/base/prng.ts";
import { fail } from "../../../../src/simulator/base/violation.ts";
import {
  SimClock,
  SimProcess,
} from "../../../../src/simulator/platform/process.ts";
import type { Simulation } from "../../../../src/simulator/simulation.ts";
import {
  toReply,
  type UntypedMethods,
} from "../../../../src/simulator/workloads/named_calls.ts";
import { sleep } from "../../../../src/util/timers.ts";
import type { BankMark, RemoteMark } from "../marks.ts";
import type { CardHistory } from "./card_checks.ts";
import { BALANCER, HttpNetwork, toUrl } from "./http_network.ts";
import { SessionProgress } from "./session_progress.ts";
import { type LiveMethods, LiveReader } from "./live_readers.ts";
import {
  checkAnswer,
  checkRejection,
  RemoteChecks,
  type RemoteCommand,
  USER_HEADER,
  USERS,
} from "./remote_checks.ts";
import { RemoteTraffic } from "./remote_traffic.ts";

const MAX_THINK_MS = 2_000;
const BURST_SIZES = [1, 1, 2, 4, 8, 12];
/** Limits the time between two calls of a burst. Most calls share a turn. */
const MAX_GAPS_MS = [0, 0, 4, 20];
/** Limits the time of asynchronous `headers`. Later commands wait for the slowest. */
const MAX_HEADERS_MS = [1, 1, 10, 10, 10, 300];
/** More calls would only make an outage costly to simulate. */
const MAX_PENDING = 6;
const TIMEOUTS_MS = [100, 2_000, 10_000, 10_000];
/** Fraction of calls whose user or timeout is not that of their burst. */
const STRAY_RATE = 0.15;
const ABORT_RATE = 0.1;
const KEY_RATE = 0.4;
/** How often a user calls with one key, as long as the outcome is unknown. */
const MAX_KEYED_CALLS = 3;
/** The client waits a little for the response that explains a timeout. */
const GRACE_MS = 1_000;

/** Calls that differ in these need separate requests. */
interface Sender {
  readonly user: string;
  readonly timeoutMs: number;
}

/** @param histories Those of the groups, in their order. */
export function startRemoteClient(
  world: Simulation,
  marks: MarkCounter<BankMark | RemoteMark>,
  histories: readonly CardHistory[],
): LiveReader[] {
  const { options, time, workload } = world;
  const random = new SimRandom(options.seed).fork("remote client");
  const group = random.pick(world.groups);
  const { commands, feed } = group;
  if (commands === undefined || options.clients.count === 0) return [];
  const locals = world.clientsOf(group);
  const checks = new RemoteChecks(commands);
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
  const network = new HttpNetwork({
    group,
    marks,
    random: random.fork("network"),
    traffic: new RemoteTraffic(checks, marks),
  });
  const clock = new SimProcess({
    host: 0,
    generation: 0,
    time,
    clock: new SimClock(1),
    random: random.fork("clock"),
    turnMs: 0,
    jitterMs: 0,
    roundsDown: false,
  });
  const progress = new SessionProgress(clock);
  const isBalanced = random.chance(0.5);
  let currentUser = random.pick(USERS);
  const hasAsyncHeaders = random.chance(0.4);
  let headersMs = 0;
  const client = createHttpClient({
    addresses: isBalanced ? [BALANCER] : group.members.map(toUrl),
    clock,
    fetch: (url, init) =>
      progress.sent(
        new Headers(init.headers).get(USER_HEADER),
        network.fetch(url, init),
      ),
    headers() {
      const headers = { [USER_HEADER]: currentUser };
      if (!hasAsyncHeaders) return headers;
      return sleep(headersMs, { clock }).then(() => headers);
    },
    sharing: random.pick(["task", "task", "microtask", "none"] as const),
  });

  const drawSignal = () => {
    if (!random.chance(ABORT_RATE)) return signal;
    const controller = new AbortController();
    const delayMs = random.below(random.pick([1, 30, 3_000]));
    clock.setTimer(() => controller.abort(), delayMs);
    return controller.signal;
  };

  /** Starts the call synchronously. Resolves with nothing if it is aborted. */
  const send = async (
    methods: UntypedMethods<object>,
    call: NamedCall,
    { timeoutMs, user }: Sender,
  ): Promise<Reply | undefined> => {
    const { idempotencyKey, input, name } = call;
    const key = idempotencyKey && { idempotencyKey };
    const method = methods[name];
    if (method === undefined) {
      throw new Error(`The client has no method ${name}`);
    }
    const [own, deadline] = [drawSignal(), clock.now() + timeoutMs];
    currentUser = user;
    headersMs = random.below(Math.min(timeoutMs, random.pick(MAX_HEADERS_MS)));
    try {
      const outcome = method(input, { signal: own, timeoutMs, ...key });
      return await toReply(outcome) as Reply;
    } catch (error) {
      if (isRaftError(error)) checkRejection(user, call, error);
      if (!own.aborted || error !== own.reason) throw error;
      if (own !== signal) marks.hit("remoteAborted");
    } finally {
      const lateMs = clock.now() - deadline;
      if (lateMs > GRACE_MS) {
        fail("progress", `A remote call ended ${lateMs} ms after its deadline`);
      }
    }
  };

  /** Returns true if the caller has learned the outcome. */
  const attempt = async (command: RemoteCommand, sender: Sender) => {
    const minIndex = locals.seenIndex;
    const settled = progress.started(sender.user);
    try {
      const reply = await send(client.commands, command.tagged, sender);
      if (reply === undefined) return false;
      const by = network.lastSender;
      checkOrder(command.acknowledged(by, reply), minIndex, by);
      marks.hit(isBalanced ? "remoteThroughBalancer" : "remoteThroughList");
      if (command.hasFirstResult) marks.hit("remoteRetryGotFirstResult");
      return true;
    } catch (error) {
      if (!isRaftError(error)) throw error;
      const isUnknown = error.outcome === "unknown";
      marks.hit(isUnknown ? "remoteOutcomeUnknown" : "remoteNotAppended");
      if (!isUnknown) command.notAppended(error);
      return !isUnknown;
    } finally {
      settled();
    }
  };

  const write = async (call: NamedCall, sender: Sender, number: number) => {
    const key = random.chance(KEY_RATE) ? `remote ${number}` : undefined;
    let command: RemoteCommand | undefined;
    for (let left = key ? MAX_KEYED_CALLS : 1; left > 0; left--) {
      command = checks.track(call, sender.user, key, command);
      if (await attempt(command, sender) || signal.aborted) return;
    }
  };

  const read = async (query: NamedCall, sender: Sender, number: number) => {
    const minIndex = locals.seenIndex;
    const call = { ...query, input: { query, isRemote: true, number } };
    const reply = await send(client.queries, call, sender);
    if (reply === undefined) return;
    const readAt = checkAnswer(sender.user, call, reply);
    checkOrder(readAt, minIndex, network.lastSender);
    marks.hit("remoteQueryServed");
  };

  const report = (error: unknown) => {
    if (!isRaftError(error) && error !== signal.reason) time.fail(error);
  };

  const drawSender = (): Sender => ({
    user: random.pick(USERS),
    timeoutMs: random.pick(TIMEOUTS_MS),
  });

  let pendingCount = 0;
  /** Makes several calls, without waiting for the earlier ones. */
  const burst = async () => {
    if (pendingCount >= MAX_PENDING) return;
    const [common, maxGapMs] = [drawSender(), random.pick(MAX_GAPS_MS)];
    for (let left = random.pick(BURST_SIZES); left > 0; left--) {
      const number = group.requestCount++;
      const operation = workload.next(random, number, []);
      const sender = random.chance(STRAY_RATE) ? drawSender() : common;
      const done = operation.type === "command"
        ? write(operation.command as NamedCall, sender, number)
        : read(operation.query as NamedCall, sender, number);
      pendingCount++;
      void done.catch(report).then(() => pendingCount--);
      if (maxGapMs > 0) await sleep(random.below(maxGapMs), { clock });
      if (signal.aborted) return;
    }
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
      await work().catch(report);
    }
  };
  for (const work of [burst, follow]) void repeat(work);
  // An open feed would keep the group from quiescing.
  clock.setTimer(() => ending.abort(), options.ticks * options.clock.tickMs);

  const source = {
    name: "the remote client",
    live: client.live as LiveMethods,
    enter: (run: () => void) => run(),
    isGone: () => false,
    sender: () => network.lastSender,
  };
  const history = histories[group.group - 1] as CardHistory;
  const parts = { group, history, marks, random: random.fork("live") };
  // Their queries share a connection if they begin under the same user.
  return [1, 2].map(() => new LiveReader(parts, () => source));
}
