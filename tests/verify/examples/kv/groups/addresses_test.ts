/** Tests that a follower can create groups although it knows only the leader. */
import { assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { KvCluster } from "../../../../support/e2e/examples/kv/cluster.ts";

/**
 * One group is not enough: a follower that campaigns in it connects to the
 * other follower anyway, which would hide the bug.
 */
const ATTEMPTS = 3;

/** Creates a group through a follower of a new cluster. */
async function createThroughFollower(): Promise<void> {
  const cluster = await KvCluster.create();
  try {
    await cluster.startAll();
    await cluster.caughtUp();
    const leader = await cluster.leader();
    const response = await fetch(`${cluster.url(leader % 3 + 1)}/groups`, {
      method: "POST",
      body: '{"group":7}',
      // The idempotency key lets members retry across a leader change.
      headers: { "idempotency-key": "operator/1" },
    });
    assertEquals(response.status, 201, await response.text());
  } finally {
    await cluster.close();
  }
}

describe("POST /groups", () => {
  it("succeeds on a follower without a connection to the other follower", async () => {
    for (let i = 0; i < ATTEMPTS; i++) await createThroughFollower();
  });
});
