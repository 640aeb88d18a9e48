/**
 * Symptom: the response to one forwarded proposal was lost. The follower then
 * kept this proposal until the leader changed.
 *
 * Cause: a forwarded call was removed only after its response or after an entry
 * of a later term. The call stayed in memory even if all its callers had
 * already received `unknown`.
 *
 * Why no test found it: the bug costs memory, but never changes an outcome.
 */
import { it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import { Proposals } from "../../../../src/host/writes/proposals.ts";
import type { RawNode } from "../../../../src/core/raw_node.ts";
import { memberContext } from "../../../support/host/member_context.ts";

it("a forwarded call is removed some time after all its callers have timed out", async () => {
  const core: Partial<RawNode> = {
    id: 1,
    role: "follower",
    leader: 2,
    term: 1,
    appliedIndex: 0,
    commitIndex: 0,
    stableIndex: 0,
    propose: () => ({ type: "forwarded", to: 2 }),
  };
  const proposals = new Proposals<number>(memberContext({ core }));
  const propose = (deadline: number) => {
    const promise = proposals.add(new Uint8Array(1), {
      deadline,
      forward: true,
      signal: undefined,
    });
    proposals.flush();
    return promise;
  };
  const early = propose(100);
  const late = propose(200);
  assertEquals(proposals.forwardedCount, 2);
  proposals.expire(100);
  await assertRejects(() => early, RaftError, "its deadline passed");
  assertEquals([proposals.forwardedCount, proposals.pendingCount], [2, 1]);
  proposals.expire(200);
  await assertRejects(() => late, RaftError, "its deadline passed");
  // The leader may still run them, so they count as load.
  assertEquals([proposals.forwardedCount, proposals.pendingCount], [2, 0]);
  proposals.expire(10_100);
  assertEquals([proposals.forwardedCount, proposals.pendingCount], [0, 0]);
});
