/** Tests that a follower can create groups although it knows only the leader. */
import { assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { KvCluster } from "../cluster.ts";

/**
 * Number of groups to create. One is not enough: if a follower campaigns in the
 * new group, it connects to the other follower. The test would then succeed
 * even if the server does not create this connection for the request.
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
      // With this key, the members retry the request if the leader changes.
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
