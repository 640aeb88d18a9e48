/** Operates real members with `balsa`. */
import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, afterEach, before, describe, it } from "node:test";
import { bundleOf } from "../../../../tools/programs.ts";
import { balsa, withServer } from "../../../support/cli/run.ts";
import { freePorts } from "../../../support/ports.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import { until } from "../../../support/waiting.ts";
import { TestProcess } from "../../../support/e2e/process.ts";
import { KvCluster } from "../../../support/e2e/examples/kv/cluster.ts";
import {
  buildProgram,
  startKv,
} from "../../../support/e2e/examples/kv/program.ts";

describe("balsa", () => {
  let cluster: KvCluster;
  let directory = "";
  let at: string[] = [];
  let running: TestProcess[] = [];

  function start(...args: string[]): TestProcess {
    const started = startKv(args);
    running.push(started);
    return started;
  }

  before(async () => {
    directory = temporaryDirectory();
    const file = join(directory, "token");
    writeFileSync(file, "secret-token");
    const flags = ["--admin-token-file", file];
    cluster = await KvCluster.create({ flags });
    await cluster.startAll();
    await cluster.caughtUp();
    const hosts = cluster.ids.map((id) => new URL(cluster.url(id)).host);
    at = ["--endpoint", hosts.join(), "--token-file", file];
  });
  afterEach(async () => {
    await Promise.all(running.map((each) => each.signal("SIGKILL")));
    running = [];
  });
  after(async () => {
    await cluster.close();
  });

  it("changes the members and the leader", async () => {
    const [http = 0, raft = 0] = await freePorts(2);
    const joining = start(
      ...["serve", "--join", "--id", "4", "--raft", `127.0.0.1:${raft}`],
      ...["--http", `127.0.0.1:${http}`, "--data", join(directory, "four")],
    );
    await joining.line(/^started/);
    await succeed("add", `4=127.0.0.1:${raft}`, "--role", "learner");
    assertEquals(await roles(), "1 voter, 2 voter, 3 voter, 4 learner");
    await succeed("promote", "4");
    await succeed("demote", "3");
    assertEquals(await roles(), "1 voter, 2 voter, 3 learner, 4 voter");
    await succeed("remove", "4");
    await succeed("promote", "3");
    assertEquals(await roles(), "1 voter, 2 voter, 3 voter");
    const to = JSON.parse(await succeed("status", "--json")).leader === 1
      ? 2
      : 1;
    // A transfer fails if it takes longer than an election timeout.
    let transferred = await balsa("transfer", `${to}`, ...at);
    while (transferred.code !== 0) {
      transferred = await balsa("transfer", `${to}`, ...at);
    }
    assertStringIncludes(transferred.out, `member ${to} leads now`);
    assertMatch(await succeed("snapshot"), /^stored a snapshot of /);
    // After a pause, the leader may not have heard from the other members yet.
    const healthy = /^this member can serve(\n.*power failure.*)?$/;
    while (!healthy.test(await succeed("explain")));
    assertMatch(await succeed("status"), /^log size +[\d.]+ (bytes|KiB)$/m);
    assertMatch(
      await succeed("groups"),
      /^GROUP .*\n\(first group\) +\d +1, 2, 3 .*$/,
    );
    assertMatch(
      await succeed("members"),
      /^MEMBER .*(\n\d .*){3}\nconfiguration version \d+$/,
    );
    assertMatch(await succeed("events"), /is the leader of term \d+$/m);
  });

  it("reports that a witness votes, but cannot serve clients", async () => {
    const [http = 0, raft = 0] = await freePorts(2);
    const address = `5=127.0.0.1:${raft}`;
    await start(
      ...["serve", "--join", "--id", "5", "--raft", `127.0.0.1:${raft}`],
      ...["--http", `127.0.0.1:${http}`, "--data", join(directory, "five")],
    ).line(/^started/);
    await succeed("add", address, "--role", "witness");
    const witness = ["--endpoint", `127.0.0.1:${http}`];
    let ready = await balsa("ready", ...witness);
    while (!ready.err.includes("a witness keeps no data")) {
      ready = await balsa("ready", ...witness);
    }
    assertEquals(ready.code, 1);
    assertMatch(
      (await balsa("explain", ...witness)).out,
      /^this member cannot/,
    );
    // The other members first have to learn the HTTP address of the witness.
    let plan = "";
    while (!/^5 +witness +yes +yes$/m.test(plan)) {
      plan = (await balsa("restart-plan", ...at)).out;
    }
    await succeed("remove", "5");
  });

  it("restores a backup into a new cluster", async () => {
    await succeed("groups", "create", "7");
    const path = "/cluster/7?key=kept";
    await until(async () => {
      const response = await fetch(`${cluster.url(1)}${path}&value=value`, {
        method: "PUT",
      });
      return await response.text() === "completed:OK";
    });
    const file = join(directory, "backup");
    assertMatch(
      await succeed("backup", file),
      /^wrote and verified .* of "kv"/,
    );
    const again = await balsa("backup", file, ...at);
    assertEquals(again.code, 3, again.err);
    const checked = await balsa("verify-backup", file);
    assertEquals(checked.code, 0, checked.err);
    assertMatch(checked.out, /deployment "kv", 2 groups/);

    const [http = 0, raft = 0] = await freePorts(2);
    const member = [
      ...["--id", "9", "--members", `9=127.0.0.1:${raft}`],
      ...["--data", join(directory, "restored")],
    ];
    const same = await balsa("restore", file, ...member, "--deployment", "kv");
    assertEquals(same.code, 3, same.err);
    assertStringIncludes(same.err, "--same-deployment");
    const flags = [...member, "--deployment", "new"];
    const { code, err, out } = await balsa("restore", file, "--json", ...flags);
    assertEquals(code, 0, err);
    assertMatch(out, /"voters":\[9\]/);
    // The restored directory contains the members.
    const own = flags.filter((flag) => !/^(--members|9=.*)$/.test(flag));
    own.push("--raft", `127.0.0.1:${raft}`);
    await start("serve", ...own, "--http", `127.0.0.1:${http}`).line(/^ready/);
    const response = await fetch(`http://127.0.0.1:${http}${path}`);
    assertEquals(await response.text(), "completed:value");
  });

  it("prints errors of the server as JSON with --json", async () => {
    const [first = ""] = at.slice(1);
    const words = ["restart-plan", "--json", "--endpoint", first];
    const { code, err } = await balsa(...words);
    assertEquals([code, JSON.parse(err).error.code], [1, "unauthorized"]);
  });

  /** Runs a command that must succeed, and returns its output. */
  async function succeed(command: string, ...args: string[]): Promise<string> {
    for (;;) {
      const { code, err, out } = await balsa(command, ...args, ...at);
      // The leader refuses a change while it does not hear from a quorum.
      if (err.includes("does not hear from a quorum")) continue;
      assertEquals(code, 0, err);
      return out;
    }
  }

  async function roles(): Promise<string> {
    const { members } = JSON.parse(await succeed("members", "--json"));
    return members.map(({ id, role }: { id: number; role: string }) =>
      `${id} ${role}`
    ).join(", ");
  }
});

for (const signal of ["SIGTERM", "SIGHUP"] as const) {
  it(`balsa backup leaves no incomplete file after ${signal}`, () =>
    withServer(({ url }, response) => {
      if (url === "/explain") response.end("{}");
      else response.write("B");
    }, async (endpoint) => {
      const folder = temporaryDirectory();
      const backup = new TestProcess([
        // The same runtime as the example's.
        ...buildProgram().slice(0, -1),
        bundleOf("src/cli/main.ts"),
        ...["backup", join(folder, "kv.backup"), "--endpoint", endpoint],
      ]);
      await until(() => readdirSync(folder).length !== 0, { everyMs: 20 });
      const { code, err } = await backup.signal(signal);
      assertEquals([code, readdirSync(folder)], [1, []]);
      assertStringIncludes(err, "Cannot finish: the command was interrupted");
    }));
}
