/** What a client resends once a restore has replaced the log that it names. */
import { describe, it } from "node:test";
import { assertEquals, assertNotEquals } from "@std/assert";
import { isRaftError } from "../../../src/contracts/errors.ts";
import { createHttpClient } from "../../../src/rpc/client/client.ts";
import type { RequestBody, ResponseBody } from "../../../src/rpc/protocol.ts";
import type { UntypedMethods } from "../../../src/simulator/workloads/named_calls.ts";
import { present } from "../../support/present.ts";
import { bodyOf } from "../../support/rpc/requests.ts";
import { newProcess, newTime } from "../../support/simulator/fixtures.ts";

const OLD = { isLeader: true, index: 9, indexMs: 60_000, historyId: "old" };
const NEW = { ...OLD, index: 6, historyId: "new" };

interface Write extends RequestBody<unknown> {
  readonly respond: (body: ResponseBody) => Promise<void>;
}

/** Starts the commands 1 to `count`, each in a request that the test answers. */
async function start(count: number) {
  const time = newTime();
  const settle = () => time.runUntil(time.now + 1);
  const writes: Write[] = [];
  const outcomes: Record<number, string> = {};
  const { commands } = createHttpClient({
    addresses: ["http://member"],
    clock: newProcess(time),
    headers: undefined,
    sharing: "none",
    fetch: (_, init) =>
      new Promise((resolve) => {
        const send = (body: ResponseBody) => {
          const text = JSON.stringify(body);
          const headers = { "content-length": `${text.length}` };
          resolve(new Response(text, { headers }));
        };
        const body = bodyOf(init);
        if (body.once === "prepare") return send({ ...OLD, results: [{}] });
        writes.push({ ...body, respond: (body) => (send(body), settle()) });
      }),
  });
  const call = (number: number, signal?: AbortSignal) => {
    present((commands as UntypedMethods<object>).save)(number, { signal }).then(
      () => outcomes[number] = "ok",
      (error) =>
        outcomes[number] = isRaftError(error) ? `${error.outcome}` : "aborted",
    );
    return settle();
  };
  const first = new AbortController();
  for (let at = 1; at <= count; at++) {
    await call(at, at === 1 ? first.signal : undefined);
  }
  const find = (number: number) =>
    present(writes.findLast(({ calls }) => calls[0]?.input === number));
  return {
    call,
    find,
    outcomes,
    abortFirst: () => (first.abort(), settle()),
    acknowledge: (number: number, log: ResponseBody) =>
      find(number).respond({ ...log, newest: number, results: [{}] }),
    /** @param newest The last number that the backup has. */
    handBack: (number: number, newest: number) =>
      find(number).respond({
        ...NEW,
        newest,
        restoredThrough: 5,
        results: [null],
      }),
  };
}

describe("A client whose log a restore has replaced (H147)", () => {
  it("resends a command that may not have had its turn", async () => {
    const { find, handBack } = await start(1);
    await handBack(1, 0);
    assertEquals(find(1).order?.historyId, "new");
    assertEquals(Object(find(1).once).afterIndex, 5);
  });

  it("resends no command that would run after an acknowledged one", async () => {
    const { acknowledge, find, handBack, outcomes } = await start(2);
    await acknowledge(2, OLD);
    await handBack(1, 0);
    assertEquals(outcomes, { 1: "unknown", 2: "ok" });
    assertEquals(find(1).order?.historyId, "old");
  });

  it("still fetches a result that the backup has", async () => {
    const { acknowledge, handBack, outcomes } = await start(2);
    await acknowledge(2, OLD);
    await handBack(1, 1);
    await acknowledge(1, NEW);
    assertEquals(outcomes, { 1: "ok", 2: "ok" });
  });

  it("keeps a session open while a delayed duplicate could run in the new log", async () => {
    const { abortFirst, call, find, handBack } = await start(2);
    const second = find(2);
    await handBack(1, 0);
    await abortFirst();
    await second.respond({ ...OLD, newest: 2, results: [{}] });
    await call(3);
    assertEquals(Object(find(3).once).nonce, Object(find(1).once).nonce);
  });

  it("ends a session once the new log has run its last number", async () => {
    const { acknowledge, call, find, handBack } = await start(1);
    await handBack(1, 0);
    await acknowledge(1, NEW);
    await call(2);
    assertNotEquals(Object(find(2).once).nonce, Object(find(1).once).nonce);
  });
});
