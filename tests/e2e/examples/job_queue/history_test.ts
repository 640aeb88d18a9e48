import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import {
  type Call,
  QueueHistory,
  type SeenJob,
} from "../../../support/e2e/examples/job_queue/history.ts";

const A = { id: 1, body: "a" };
const B = { id: 2, body: "b" };
const VIOLATED = ["the history is violated"];

const add = ({ body, id }: SeenJob): Call => ({
  type: "add",
  body,
  result: id,
});
const claim = (result: SeenJob | null): Call => ({ type: "claim", result });
const numbers = (ready: number, dead: number) => ({
  ready,
  claimed: 0,
  done: 0,
  dead,
});
const stats = (ready: number, dead: number): Call => ({
  type: "stats",
  result: numbers(ready, dead),
});

/** Records one call after another. A call without a result never returns. */
function record(calls: Call[], history = new QueueHistory()): QueueHistory {
  for (const call of calls) {
    const begun = history.begin(call);
    if ("result" in call) begun.returned();
  }
  return history;
}

describe("the queue history checker", () => {
  it("accepts operations with an unknown outcome, with and without effect", () => {
    const history = record([
      { type: "add", body: "never" },
      { type: "add", body: "b" },
      { type: "claim" },
      { type: "claim" },
      add(A),
      stats(1, 0),
      claim(B),
      { type: "ack", id: B.id },
      claim(null),
    ]);
    assertEquals(history.check([A]), []);
    assertEquals(history.check([A, B]), []);
  });

  it("accepts either order of concurrent operations", () => {
    const history = new QueueHistory();
    const slow = history.begin(add(B));
    record([add(A), stats(2, 0)], history);
    slow.returned();
    assertEquals(record([claim(A), claim(B)], history).check([A, B]), []);
  });

  it("finds a lost job, even if a claim has an unknown outcome", () => {
    const history = record([add(A), { type: "claim" }, claim(null)]);
    assertEquals(history.check([]), ["job 1 (a) was lost"]);
  });

  it("finds a job that was added twice, or added despite being rejected", () => {
    const history = record([{ type: "add", body: "a" }]);
    history.begin({ type: "add", body: "c" }).failed();
    assertEquals(history.check([A, { ...A, id: 2 }, { id: 3, body: "c" }]), [
      "job 2 with the body a was not added as such",
      "job 3 with the body c was not added as such",
    ]);
  });

  it("finds an acknowledgement that was lost or invented", () => {
    const history = record([add(A), add(B), claim(A), claim(B)]);
    record([{ type: "ack", id: A.id, result: true }], history);
    assertEquals(history.check([A]), [
      "job 1 was acknowledged, but is a dead letter",
      "job 2 is done without an acknowledgement",
    ]);
  });

  const wrong: Record<string, Call[]> = {
    "a stale read": [add(A), add(B), stats(1, 0), claim(A), claim(B)],
    "a claim that misses a job": [add(A), claim(null), add(B)],
    "a job that overtakes another": [add(A), add(B), claim(B), claim(A)],
    "ids against the order of time": [add(B), add(A), claim(A), claim(B)],
    "a job that is claimed twice": [add(A), add(B), claim(A), claim(A)],
    "a claim that nobody has sent": [add(A), add(B), claim(A), stats(0, 2)],
    "an effect before its call": [add(A), add(B), claim(B), { type: "claim" }],
  };
  for (const [name, calls] of Object.entries(wrong)) {
    it(`finds ${name}`, () =>
      assertEquals(record(calls).check([A, B]), VIOLATED));
  }

  it("expects the jobs of a backup in the restored deployment", () => {
    const restored = () =>
      record([add(A), add(B), claim(A), claim(B)]).restore(
        [A, B],
        numbers(1, 1),
      );
    assertEquals(record([claim(B)], restored()).check([A, B]), []);
    assertEquals(record([claim(null)], restored()).check([A]), [
      "job 2 (b) was lost",
    ]);
  });
});
