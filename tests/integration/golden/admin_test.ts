/**
 * The requests that 0.1.0 admin apps send each other. Rolling upgrades need them
 * for the restart plan. A response may gain fields, which 0.1.0 ignores.
 */
import { describe, it } from "node:test";
import { assertEquals, assertObjectMatch } from "@std/assert";
import { defineMachine } from "@balsa/raft";
import { adminApp } from "@balsa/raft/admin";
import type { AnyGroup } from "../../../src/host/raft_group.ts";
import { GUARDED_BOOTSTRAP } from "../../../src/host/initial_members.ts";
import { withPeer } from "../../support/golden/peer.ts";
import { MEMBER } from "../../support/golden/sample.ts";

type Fields = Record<string, unknown>;
type Ask = (operation: string, input?: unknown) => Promise<Fields>;

const LEADER = { id: 1, address: "a:1", role: "voter" } as const;
const PEER = { id: 2, address: "b:1", role: "learner" } as const;
const newMachine = defineMachine({
  state: { total: 0 },
  commands: { add: { run: (state) => ++state.total } },
});

function withAdmin(
  test: (ask: Ask, member: AnyGroup) => Promise<void>,
): Promise<void> {
  return withPeer(async (host, ask) => {
    const machine = newMachine();
    const member = await host.startGroup({
      ...MEMBER,
      ...GUARDED_BOOTSTRAP,
      group: 1,
      machine,
    });
    adminApp(member, { token: "t".repeat(32) });
    await member.commands.add();
    // Only members may ask for changes.
    await member.changeMembership({ add: [PEER] });
    const { clusterId } = member.status().conf;
    await test(async (operation, input = null) => {
      const request = { group: 1, id: 1, clusterId, input };
      return await ask(`balsa.admin.1.${operation}`, request) as Fields;
    }, member);
  });
}

describe("An admin app responds to the requests of 0.1.0", () => {
  it("for a restart plan", () =>
    withAdmin(async (ask, member) => {
      const { conf: { version }, lastIndex } = member.status();
      const members = [
        { ...LEADER, leader: true, match: lastIndex, clientAddress: null },
        { ...PEER, leader: false, match: 0, lastContactMs: null },
      ];
      assertObjectMatch(await ask("members"), { value: { version, members } });
      assertObjectMatch(await ask("readiness"), {
        value: {
          ready: true,
          versions: [[1, [1]]],
          groups: [{ group: 1, voters: [1] }],
        },
      });
    }));

  it("for a membership change", () =>
    withAdmin(async (ask, member) => {
      const response = await ask("change", {
        add: [{ id: 3, address: "c:1", role: "learner" }],
        remove: [2],
        promote: [],
        demote: [],
        update: [],
        expect: member.status().conf.version,
      });
      const { version } = member.status().conf;
      const addresses = [{ id: 1, address: "a:1" }, { id: 3, address: "c:1" }];
      assertObjectMatch(response, {
        value: { version, voters: [1], addresses },
      });
    }));

  it("for an admission", () =>
    withAdmin(async (ask) => {
      const response = await ask("change", { admit: "c:1" });
      assertObjectMatch(response, { value: { id: 3 } });
    }));

  it("for a snapshot", () =>
    withAdmin(async (ask, member) => {
      const response = await ask("snapshot");
      const { snapshotBytes: bytes, snapshotIndex: index } = member.status();
      assertObjectMatch(response, { value: { index, bytes } });
    }));

  it("for a leadership transfer with a stale term", () =>
    withAdmin(async (ask) => {
      assertObjectMatch(await ask("stepDown", 0), {
        failure: { status: 503, body: { error: { code: "notLeader" } } },
      });
    }));

  it("for a dashboard", () =>
    withAdmin(async (ask, member) => {
      const report = (await ask("report")).value as Fields;
      const { commitIndex, lastIndex, term } = member.status();
      assertObjectMatch(report, {
        id: 1,
        role: "leader",
        leader: 1,
        term,
        commitIndex,
        lastIndex,
        version: 1,
        serving: true,
        stopped: null,
        unready: null,
        snapshotBytes: 0,
        problems: [],
        members: [
          { ...LEADER, clientAddress: null, lostLog: false, lagging: false },
          { ...PEER, matchIndex: 0, lastContactMs: null, state: "probe" },
        ],
      });
      assertEquals(typeof report.at, "number");
      const lists = ["reasons", "reads", "writes", "transfers", "events"];
      assertEquals(lists.filter((name) => !Array.isArray(report[name])), []);
    }));
});
