/** Tests what the admin app reports during a rolling upgrade. */
import { assertEquals } from "@std/assert";
import { it } from "node:test";
import { defineMachine } from "@balsa/raft";
import { adminApp } from "@balsa/raft/admin";
import { startTestCluster } from "@balsa/raft/testing";
import { restartPlanSchema } from "../../../src/admin/schemas.ts";
import { until } from "../../support/waiting.ts";
import { call, TOKEN, untilShown } from "../../support/admin/cluster.ts";

function release(version: number) {
  return defineMachine({
    version,
    migrations: version === 2 ? { 2: {} } : {},
    state: { total: 0 },
    commands: { increment: { run: (state) => ++state.total } },
  });
}

it("the admin app reports incompatible releases, and when an upgrade becomes irreversible", async () => {
  const cluster = await startTestCluster(release(1));
  const deploy = async (id: number, version: number) =>
    adminApp(await cluster.restart(id, release(version)), { token: TOKEN });
  const assertIncompatible = async (version: number, cause: string) => {
    const app = await deploy(1, version);
    await untilShown(app, /compatible release on member 1/);
    assertEquals(
      (await call(app, "GET /readyz")).json.error.message,
      `Cannot serve: the member's release ${cause} the stored data; run \`balsa explain\` on this member for details`,
    );
  };
  try {
    await cluster.member(2).commands.increment();
    adminApp(cluster.member(2), { token: TOKEN });
    adminApp(cluster.member(3), { token: TOKEN });
    await assertIncompatible(3, "was refused, because it cannot use");

    for (const id of [1, 2, 3]) {
      const app = await deploy(id, 2);
      let noted: number[] = [];
      await until(async () => {
        const { json, status } = await call(app, "GET /restart-plan");
        if (status !== 200) return false;
        const { members } = restartPlanSchema.parse(json);
        noted = members.filter(({ note }) => note).map(({ id }) => id);
        return members.every(({ reason }) => reason === null);
      });
      assertEquals(noted, id === 2 ? [3] : []);
      if (id === 2) {
        await untilShown(app, /"version":2,"term".*"version":1,"term"/);
      }
    }

    await cluster.member(2).commands.increment();
    await assertIncompatible(1, "is older than");
  } finally {
    await cluster.stop();
  }
});
