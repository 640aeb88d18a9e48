/** Operates hosts that have mounted the admin app under a prefix. */
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { RaftError } from "@balsa/raft";
import { getRequestListener } from "@hono/node-server";
import { Hono } from "hono";
import { Journal } from "../../support/host/machines.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";
import { InMemoryCluster, TOKEN } from "../../support/admin/cluster.ts";
import { balsa, withServer } from "../../support/cli/run.ts";

/** Runs a command, asserts that it succeeds, and returns its output. */
type Operate = (line: string) => Promise<string>;

/** Runs a test whose commands go to member 1 of three. */
async function withCluster(
  test: (operate: Operate, cluster: InMemoryCluster) => Promise<void>,
): Promise<void> {
  const cluster = await new InMemoryCluster({ realIo: true }).start(3);
  const file = join(temporaryDirectory(), "token");
  writeFileSync(file, TOKEN);
  const { fetch } = new Hono().route("/my/admin", cluster.at(1).app);
  const listener = getRequestListener(fetch, { overrideGlobalObjects: false });
  try {
    await withServer(listener, (address) =>
      test(async (line) => {
        const at = ["--endpoint", `${address}/my/admin`, "--token-file", file];
        const { code, err, out } = await balsa(...line.split(" "), ...at);
        assertEquals(code, 0, `${line}: ${err}`);
        return out;
      }, cluster));
  } finally {
    await cluster.stop();
  }
}

describe("balsa with the admin app", () => {
  it("shows the state of the cluster and saves its data", () =>
    withCluster(async (operate) => {
      const directory = temporaryDirectory();
      const cases = [
        ["ready --wait 1m", /^ready$/],
        ["status", /^member +1$/m],
        ["explain", /^this member can/],
        ["members", /^3 +\w+ +host-3:1 /m],
        ["groups", /^1 +\w+ +1, 2, 3 .* none$/m],
        ["metrics", /^# HELP/],
        ["transfer host-2:1", /^member 2 leads now/],
        ["events", /is the leader of term \d+$/m],
        ["restart-plan host-3:1 --wait 1m", /^3 +\w+ +yes +yes$/m],
        ["snapshot", /^stored a snapshot/],
        [`backup ${directory}/backup`, /^wrote and verified .* of "admin"/],
      ] as const;
      for (const [line, output] of cases) {
        assertMatch(await operate(line), output);
      }
    }));

  it("removes a member by address, and lets it rejoin with a new id", () =>
    withCluster(async (operate, cluster) => {
      assertMatch(await operate("remove host-3:1"), /^voters +1, 2$/m);
      await cluster.at(3).host.stop();
      const host = await cluster.startHost(3);
      const members = ["host-1:1", "host-2:1", "host-3:1"];
      const machine = new Journal();
      const starting = host.startGroup({ group: 1, members, machine });
      await until(() =>
        host.status().waiting.some(({ reason }) => reason.includes("removed"))
      );
      const output = await operate("add host-3:1");
      const member = await starting;
      assertMatch(output, new RegExp(`host-3:1 as member ${member.id};`));
      await until(() => member.status().conf.voters.includes(member.id));
    }));

  it("refuses further writes of a client", () =>
    withCluster(async (operate, cluster) => {
      await operate("clear-client till/4");
      const session = cluster.at(1).member.session("till/4");
      const write = () => session.propose("a", { sequence: 1 });
      const error = await assertRejects(write, RaftError);
      assertEquals(error.code, "sessionExpired");
    }));
});
