/**
 * Bugs in remote calls, and in the alarms of Durable Objects.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

const SIMULATED = ["tests/integration/simulator/runs/remote_client_test.ts"];

/** All mutants of this file. */
export const EDGE_BUGS: readonly Mutant[] = [
  {
    id: "edge-retry-is-a-new-command",
    hazard: "§6.3",
    what: "each attempt of a write has a session of its own",
    tests: ["tests/unit/durable_object/simulation_test.ts"],
    patches: [{
      find: `member.session(call.client)`,
      replace: `member.session()`,
    }],
  },
  {
    id: "edge-forgets-unknown-outcome",
    hazard: "H104",
    what: "a refused retry hides an attempt that may have committed",
    tests: ["tests/unit/durable_object/worker_test.ts"],
    patches: [{
      find: `this.#mayHaveRun ||= `,
      replace: `this.#mayHaveRun = `,
    }],
  },
  {
    id: "edge-sets-no-alarm",
    hazard: "–",
    what: "an object hibernates without an alarm for its timers",
    patches: [{
      find: `isLate || isEarly`,
      replace: `isEarly`,
    }],
  },
  {
    id: "edge-hibernates-during-a-task",
    hazard: "–",
    what: "an object hibernates although one of its tasks is running",
    tests: ["tests/unit/durable_object/simulation_test.ts"],
    patches: [{
      find: `isPersistent = !this.#tasks.isBusy`,
      replace: `isPersistent = true`,
    }],
  },
  {
    id: "edge-keeps-its-alarm",
    hazard: "–",
    what: "an object keeps waking although its machine has no work",
    patches: [{
      find: `isLate || isEarly && !isProvisional`,
      replace: `isLate`,
    }],
  },
  {
    id: "rpc-shares-nonces",
    hazard: "§6.3",
    what: "a caller with another one's nonce reads that one's results",
    tests: ["tests/integration/rpc/rpc_test.ts"],
    patches: [{
      find: `batch.digest === this.calls[at]?.owner`,
      replace: `true`,
    }],
  },
  {
    id: "rpc-trusts-one-copy",
    hazard: "H104",
    what: "one copy of a repeated request vouches for all",
    tests: ["tests/integration/rpc/rpc_test.ts"],
    patches: [{
      find: `this.#sentCount === 1 && isUnacceptable`,
      replace: `this.#sentCount === 1 && error.outcome === "notAppended"`,
    }],
  },
  {
    id: "rpc-feed-forgets-its-start",
    hazard: "–",
    what: "a feed that fails before its first event skips events",
    tests: ["tests/integration/rpc/rpc_test.ts"],
    patches: [{
      find: `after = id ?? after;`,
      replace: `if (event === undefined) after = id;`,
    }],
  },
  {
    id: "streams-fill-the-pool",
    hazard: "–",
    what: "streams take the connections that calls need",
    tests: ["tests/integration/rpc/many_streams_test.ts"],
    patches: [{
      find: `if (this.isFull) this.#waiting.add(admit);`,
      replace: `if (this.hasWaiters) this.#waiting.add(admit);`,
    }],
  },
  {
    id: "stream-retries-fill-the-pool",
    hazard: "–",
    what: "a stream asks a second member without a slot for that request",
    tests: ["tests/integration/rpc/many_streams_test.ts"],
    patches: [{
      find: `if (!mustBorrow) return`,
      replace: `if (mustBorrow || own.isFull) return`,
    }],
  },
  {
    id: "streams-keep-their-slots",
    hazard: "–",
    what: "a stream never gives way to a waiting one",
    tests: ["tests/integration/rpc/many_streams_test.ts"],
    patches: [{
      find: `pools.some((pool) => pool.hasWaiters)`,
      replace: `false`,
    }],
  },
  {
    id: "stream-waits-silently",
    hazard: "–",
    what: "a live query waits for a slot without a deadline",
    tests: ["tests/integration/rpc/many_streams_test.ts"],
    patches: [{
      find: `hold(signal), timeoutMs,`,
      replace: `hold(signal), Infinity,`,
    }],
  },
  {
    id: "streams-take-needless-turns",
    hazard: "–",
    what: "streams over HTTP/1.1 count against the limit of HTTP/2",
    tests: ["tests/integration/rpc/many_streams_test.ts"],
    patches: [{
      find: `leavePools();`,
      replace: `void leavePools;`,
    }],
  },
  {
    id: "rpc-reads-stale",
    hazard: "§6.4",
    what: "a remote query is not linearizable by default",
    tests: SIMULATED,
    patches: [{
      find: `const options = { consistency };`,
      replace: `const options = { consistency: consistency ?? "stale" };`,
    }],
  },
  {
    id: "rpc-renews-anchor",
    hazard: "H102",
    what: "a late copy of a forgotten call runs again",
    tests: SIMULATED,
    patches: [{
      find: `this.#proposeInOrder(calls, session, wait)`,
      replace: `this.#proposeInOrder(calls, {
        ...session,
        place: { ...session.place, afterIndex: core.commitIndex },
      }, wait)`,
    }],
  },
  {
    id: "rpc-denies-unanswered-call",
    hazard: "H104",
    what: "a call whose response is lost fails with notAppended",
    tests: SIMULATED,
    patches: [{
      find: `rejectCommand(this.take(at), error, this.#sentCount > 0);`,
      replace: `this.take(at).reject(
        isRaftError(error) ? copyError(error, { outcome: "notAppended" }) : error,
      );`,
    }],
  },
  {
    id: "rpc-drops-placeholders",
    hazard: "§6.3",
    what: "the numbers in a session depend on which calls a copy admits",
    tests: SIMULATED,
    patches: [{
      find: `member.commandsInOrder(calls.slice(from, to), `,
      replace: `member.commandsInOrder(calls.slice(from, to).filter(Boolean), `,
    }, {
      find: `describe(all[at - from])`,
      replace: `describe(all[calls.slice(from, at).filter(Boolean).length])`,
    }],
  },
  {
    id: "rpc-shares-across-headers",
    hazard: "–",
    what: "a call travels with the headers of another user",
    tests: SIMULATED,
    patches: [{
      find: `\${consistency} \${headersKey}`,
      replace: `\${consistency}`,
    }, {
      find: `isCommand
        ? headersKey`,
      replace: `isCommand ? ""`,
    }],
  },
  {
    id: "rpc-shares-identity",
    hazard: "–",
    what: "all calls of a request run under the first one's identity",
    tests: SIMULATED,
    patches: [{
      find:
        `const calls = admissions.map((call) => isAdmitted(call) ? call : null);`,
      replace: `const caller = admissions.find(isAdmitted)?.caller ?? "";
    const calls = admissions.map((call) => isAdmitted(call) ? { ...call, caller } : null);`,
    }],
  },
  {
    id: "rpc-waits-for-slowest",
    hazard: "–",
    what: "a slow authorize holds up the other calls of its request",
    tests: ["tests/integration/rpc/slow_authorize_test.ts"],
    patches: [{
      find: `this.calls.some((call) => call && call.thrownCount === 0)`,
      replace: `false`,
    }],
  },
  {
    id: "rpc-hedges-queued-calls",
    hazard: "–",
    what: "a call that waits in the queue of authorize joins it again",
    tests: ["tests/integration/rpc/busy_authorize_test.ts"],
    patches: [{
      find: `if (tookMs >= MAX_LAG_MS) progress.record(this.#arrivedAt, now);`,
      replace: ``,
    }],
  },
  {
    id: "rpc-hedges-before-deadline",
    hazard: "–",
    what: "calls that are about to time out keep the queue of authorize full",
    tests: ["tests/integration/rpc/busy_authorize_test.ts"],
    patches: [{
      find: `heartbeatAt + HEARTBEAT_TIMEOUT_MS`,
      replace: `(heartbeatAt + deadline) / 2`,
    }],
  },
  {
    id: "rpc-vouches-for-hung-call",
    hazard: "–",
    what: "heartbeats keep a client at a member whose authorize hangs",
    tests: ["tests/integration/rpc/busy_authorize_test.ts"],
    patches: [{
      find: `if (slot * SLOT_MS <= arrivedAt) latest`,
      replace: `latest`,
    }],
  },
  {
    id: "rpc-prepares-every-call",
    hazard: "–",
    what: "the commands of an idle client are all authorized twice",
    tests: ["tests/integration/rpc/busy_authorize_test.ts"],
    patches: [{
      find: `return pending.decideRest(`,
      replace: `void (`,
    }],
  },
  {
    id: "rpc-shares-errors",
    hazard: "–",
    what: "a call fails with the error of another call in its request",
    tests: ["tests/integration/rpc/shared_requests_test.ts"],
    patches: [{
      find: `failures.get(at)?.error.message !== failure.error.message`,
      replace: `false`,
    }],
  },
  {
    id: "rpc-key-replaces-session",
    hazard: "§6.3",
    what: "a command with a key runs outside its session",
    tests: SIMULATED,
    patches: [{
      find: `      : session
      ? this`,
      replace: `      : session && !calls.some((call) => call?.idempotencyKey)
      ? this`,
    }],
  },
  {
    id: "rpc-refuses-key-unseen",
    hazard: "H104",
    what: "a retry fails with notAppended although its key has a result",
    tests: ["tests/integration/rpc/shared_requests_test.ts"],
    patches: [{
      find: `wasSent || sent.idempotencyKey !== undefined`,
      replace: `wasSent`,
    }],
  },
];
