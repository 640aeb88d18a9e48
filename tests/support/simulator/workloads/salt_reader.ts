/**
 * Reads the bank's `salt` until the faults end. Its initial value differs on every
 * member, and no command changes it, so all reads must agree on one of them.
 *
 * @module
 */
import type { Reply } from "../../../../src/contracts/named_calls.ts";
import type { MarkCounter } from "../../../../src/simulator/base/marks.ts";
import { Violation } from "../../../../src/simulator/base/violation.ts";
import { SimConnections } from "../../../../src/simulator/workloads/connections.ts";
import { sendQuery } from "../../../../src/simulator/workloads/named_calls.ts";
import type { SimGroup } from "../../../../src/simulator/world/group.ts";
import type { RemoteMark } from "../marks.ts";

const MAX_THINK_MS = 600;

export function startSaltReader(
  group: SimGroup,
  marks: MarkCounter<RemoteMark>,
): void {
  const { time, world } = group;
  const random = group.random.fork("salt");
  const connections = new SimConnections(group, random);
  let first: unknown;
  const read = async () => {
    const member = random.pick(group.members);
    if (world.links.wake(member.id, () => {})) return;
    const tracked = { query: { name: "salt" }, readAt: 0 };
    const reply = await connections.call(
      member,
      "read",
      (handle, signal) => sendQuery(group, handle, tracked, { signal }),
    );
    // Only the last release has the field.
    const salt = reply.outcome === "ok" && (reply.value as Reply).value;
    if (typeof salt !== "number") return;
    first ??= salt;
    if (salt !== member.id) marks.hit("initialValueShared");
    if (salt === first) return;
    throw new Violation(
      "linearizability",
      `Member ${member.id} read the initial value ${salt}, but an earlier read returned ${first}`,
    );
  };
  const think = () =>
    time.later(random.below(MAX_THINK_MS), { type: "client" }, () => {
      if (world.isCalm) return;
      read().catch((error) => time.fail(error));
      think();
    });
  think();
}
