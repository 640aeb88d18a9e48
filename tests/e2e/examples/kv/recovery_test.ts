/** Tests that the ETag of a lost write matches no value after a recovery. */
import { assert, assertEquals } from "@std/assert";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { it } from "node:test";
import { restore } from "@balsa/raft/recovery";
import { forceNewCluster } from "../../../../src/recovery/force/force_new_cluster.ts";
import { KvCluster } from "../../../support/e2e/examples/kv/cluster.ts";
import { startKv } from "../../../support/e2e/examples/kv/program.ts";
import type { TestProcess } from "../../../support/e2e/process.ts";
import { freePorts } from "../../../support/ports.ts";

interface Written {
  readonly status: number;
  readonly etag: string;
}

let lastSequence = 0;

/** Writes exactly once, even if the leader changes meanwhile. */
async function put(
  url: string,
  body: string,
  headers: Record<string, string> = {},
): Promise<Written> {
  const once = { "idempotency-key": `recovery-test/${++lastSequence}` };
  const response = await fetch(`${url}/kv/key`, {
    method: "PUT",
    body,
    headers: { ...once, ...headers },
  });
  await response.arrayBuffer();
  const { status } = response;
  return { status, etag: response.headers.get("etag") ?? "" };
}

/** The data that is left of a cluster, and the settings of the new cluster. */
interface Remains {
  /** Data directory of a member that is missing the last writes. */
  readonly survivor: string;
  /** Path of a backup that is missing the last writes. */
  readonly backup: string;
  /** Path for new data. */
  readonly directory: string;
  /** The only member of the new cluster. */
  readonly member: { readonly id: number; readonly address: string };
}

/** The recovery methods. Each returns the directory to start from. */
const recoveries: Readonly<
  Record<string, (remains: Remains) => Promise<string>>
> = {
  "a restore": async ({ backup, directory, member }) => {
    await restore({
      file: backup,
      directory,
      deployment: "new",
      id: member.id,
      members: [member],
    });
    return directory;
  },
  "force-new-cluster": async ({ survivor, member }) => {
    await forceNewCluster({
      directory: survivor,
      id: member.id,
      address: member.address,
      deployment: "new",
    });
    return survivor;
  },
};

for (const [name, recover] of Object.entries(recoveries)) {
  it(`after ${name}, no new value has the ETag of a lost write`, async () => {
    const cluster = await KvCluster.create();
    let server: TestProcess | undefined;
    try {
      await cluster.startAll();
      await cluster.caughtUp();
      const leader = cluster.url(await cluster.leader());
      await put(leader, "not lost");
      await cluster.quiet();
      const backup = join(cluster.directory, "backup");
      const content = await (await fetch(`${leader}/backup`)).arrayBuffer();
      writeFileSync(backup, new Uint8Array(content));
      const survivor = cluster.ids.find((id) => cluster.url(id) !== leader);
      assert(survivor !== undefined);
      await cluster.kill([survivor]);
      const etags: string[] = [];
      for (let i = 0; i < 3; i++) {
        etags.push((await put(leader, "lost")).etag);
      }
      assertEquals(new Set(etags).size, 3);
      await cluster.kill();

      const [http = 0, raft = 0] = await freePorts(2);
      const member = { id: 4, address: `127.0.0.1:${raft}` };
      const directory = await recover({
        survivor: join(cluster.directory, `member-${survivor}`),
        backup,
        directory: join(cluster.directory, "restored"),
        member,
      });
      server = startKv([
        "serve",
        ...["--id", "4", "--raft", member.address],
        ...["--http", `127.0.0.1:${http}`, "--data", directory],
        ...["--deployment", "new", "--join"],
      ]);
      await server.line(/^ready/);
      const url = `http://127.0.0.1:${http}`;
      for (let i = 0; i < 6; i++) {
        const { status, etag } = await put(url, "of another client");
        assertEquals([status, etags.includes(etag)], [200, false]);
        for (const old of etags) {
          assertEquals((await put(url, "x", { "if-match": old })).status, 412);
        }
      }
    } finally {
      await server?.signal("SIGKILL");
      await cluster.close();
    }
  });
}
