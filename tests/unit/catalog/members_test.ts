/** Tests that all groups get the members of the catalog's group. */
import { assertEquals, assertRejects } from "@std/assert";
import { describe, it } from "node:test";
import { type GroupStatus, RaftError } from "@balsa/raft";
import { KvMachine } from "@balsa/raft/machines/kv";
import {
  MemberSync,
  type NamedMember,
} from "../../../src/catalog/reconcile/member_sync.ts";
import {
  askForOverview,
  toOverview,
} from "../../../src/catalog/reconcile/removed_host.ts";
import { LocalGroup } from "../../../src/host/local_group.ts";
import { sleep, until } from "../../support/waiting.ts";
import {
  addressOf,
  has,
  put,
  untilMembers,
  WITH_WITNESS,
  withHosts,
} from "../../support/catalog/hosts.ts";

const FOURTH = { id: 4, address: addressOf(4) };

describe("the groups of a catalog", () => {
  it("add new members with their roles, and follow role changes", () =>
    withHosts(3, async (hosts) => {
      const [{ catalog }] = await hosts.startAll();
      const group = await catalog.create("a");
      await hosts.start(4);
      const { member } = catalog;
      await member.changeMembership({ add: [{ ...FOURTH, role: "learner" }] });
      await member.changeMembership({ demote: [3] });
      await untilMembers(group, [1, 2], [3, 4]);
      await member.changeMembership({ promote: [4], remove: [3] });
      await untilMembers(group, [1, 2, 4]);
    }));

  it("readmit a host that returns with an empty disk and no configured id", () =>
    withHosts(3, async (hosts) => {
      const [{ catalog }, , third] = await hosts.startAll(() => ({
        id: undefined,
      }));
      const group = await catalog.create("a");
      await put(group, "kept");
      await untilMembers(group, [1, 2, 3]);
      await third?.host.stop();
      hosts.disks.delete(3);
      const returned = await hosts.start(3, { id: undefined });
      await untilMembers(group, [1, 2, returned.catalog.member.id]);
      assertEquals(await has(await returned.catalog.open("a"), "kept"), true);
    }));

  it("do not dial the former member of a host with a new disk", () =>
    withHosts(3, async (hosts) => {
      const [{ catalog }, , third] = await hosts.startAll();
      const group = await catalog.create("a");
      for (const key of "abcdefgh") {
        await group.propose({
          type: "put",
          key,
          value: new Uint8Array(500_000),
        });
      }
      await third?.host.stop();
      hosts.disks.delete(3);
      const transport = Object.assign(hosts.network.transport(), {
        idleMs: 5_000,
      });
      const { host } = await hosts.start(3, {
        id: undefined,
        host: { transport },
      });
      // Stall the catch-up while member 3 is still a voter at this address.
      const isStalled = () =>
        host.member(group.group)?.status().conf.voters.includes(3) === true;
      const send = transport.send.bind(transport);
      const targets = new Set<string>();
      transport.send = (address, envelopes) => {
        targets.add(address);
        return isStalled() || send(address, envelopes);
      };
      await until(isStalled);
      // A joining member knows the voters before it learns their addresses.
      const member = host.member(group.group);
      const peers = member && LocalGroup.memberOf(member)?.peers;
      await until(() => [1, 2, 3].every((id) => peers?.addressOf(id)));
      // A leader job keeps connections to all voters open.
      member?.whileLeading(() => sleep(1)).catch(() => {});
      await sleep(100);
      assertEquals([...targets].sort(), [1, 2].map(addressOf));
    }));

  it("add witnesses that join later", () =>
    withHosts(3, async (hosts) => {
      const [{ catalog }] = await hosts.startAll();
      const group = await catalog.create("a");
      const witness = await hosts.start(4);
      const { member } = catalog;
      await member.changeMembership({ add: [{ ...FOURTH, role: "witness" }] });
      await member.changeMembership({ demote: [3] });
      await untilMembers(group, [1, 2, 4], [3]);
      await untilMembers(await catalog.create("b"), [1, 2, 4], [3]);
      await witness.catalog.ready;
      await catalog.delete("b");
      await until(() => `${witness.host.groups()}` === `1,${group.group}`);
      assertEquals(witness.catalog.get("a"), undefined);
    }));

  for (const lost of [2, 3]) {
    it(`recover on two servers and a witness if host ${lost} gets a new disk`, () =>
      withHosts(3, async (hosts) => {
        const all = await hosts.startAll(() => WITH_WITNESS);
        const group = await all[0].catalog.create("a");
        await put(group, "kept");
        await all[lost - 1]?.host.stop();
        hosts.disks.delete(lost);
        const late = await all[0].catalog.create("b");
        await hosts.start(lost, WITH_WITNESS);
        const voters = [1, 2, 3, 4].filter((id) => id !== lost);
        for (const one of [group, late]) await untilMembers(one, voters);
        assertEquals(await has(group, "kept"), true);
      }));
  }

  it("get the vote of a restarted witness while one server is down", () =>
    withHosts(3, async (hosts) => {
      const [{ catalog }, ...others] = await hosts.startAll(() => WITH_WITNESS);
      const group = await catalog.create("a");
      await untilMembers(group, [1, 2, 3]);
      for (const { host } of others) await host.stop();
      await until(() => group.status().leader === null);
      const error = await assertRejects(() => put(group, "refused"), RaftError);
      assertEquals(error.outcome, "notAppended");

      await hosts.start(3, WITH_WITNESS);
      await put(group, "served");
      assertEquals(group.status().leader, 1);
      assertEquals(await has(group, "served"), true);
      assertEquals(await has(group, "refused"), false);
    }));

  it("readmit and remove hosts while another one never returns", () =>
    withHosts(5, async (hosts) => {
      const [{ catalog }, , , fourth, fifth] = await hosts.startAll(() => ({
        id: undefined,
      }));
      await catalog.ready;
      await fifth?.host.stop();
      const group = await catalog.create("a");
      await fourth?.host.stop();
      hosts.disks.delete(4);
      await hosts.start(4, { id: undefined });
      await untilMembers(group, [1, 2, 3, 6], [5]);
      await catalog.member.changeMembership({ remove: [3] });
      await untilMembers(group, [1, 2, 6], [5]);
    }));

  it("keep their old voters until a majority of the new ones vote", () =>
    withHosts(2, async (hosts) => {
      const [{ catalog }] = await hosts.startAll();
      const group = await catalog.create("a");
      await hosts.start(4, {
        newMachine() {
          throw new Error("no memory");
        },
      });
      await catalog.member.changeMembership({ add: [FOURTH], remove: [2] });
      await assertRejects(() => catalog.untilRemoved({ timeoutMs: 8_000 }));
      await untilMembers(group, [1, 2], [4]);
    }));

  it("keep following membership changes even if a new host never starts", () =>
    withHosts(3, async (hosts) => {
      const [{ catalog }] = await hosts.startAll();
      const group = await catalog.create("a");
      const added = { address: FOURTH.address, role: "staging" } as const;
      const { member } = catalog;
      for (const id of [4, 5]) {
        const add = [{ id, ...added }];
        await member.changeMembership({ add, remove: [id - 1] });
        await untilMembers(group, [1, 2], [id]);
      }
    }));

  it("can be created while other groups wait for a new voter", () =>
    withHosts(1, async (hosts) => {
      const { catalog } = await hosts.start(1);
      const names = Array.from({ length: 20 }, (_, at) => `old ${at}`);
      const old = await Promise.all(names.map((name) => catalog.create(name)));
      let isBroken = true;
      await hosts.start(4, {
        newMachine(name) {
          if (isBroken && name !== "new") throw new Error("no memory");
          return new KvMachine();
        },
      });
      await catalog.member.changeMembership({ add: [FOURTH] });
      await until(() => old.some((one) => one.status().members.length > 1));
      await catalog.create("new");
      isBroken = false;
      for (const group of old) await untilMembers(group, [1, 4]);
    }));

  it("keep their quorum if removed hosts keep running until they have left every group", () =>
    withHosts(3, async (hosts) => {
      const all = await hosts.startAll();
      const [{ catalog }] = all;
      const group = await catalog.create("a");
      for (const remove of [[3], [2]]) {
        const last = all.pop();
        await catalog.member.changeMembership({ remove });
        await last?.catalog.member.closed;
        await last?.catalog.untilRemoved();
        await last?.host.stop();
      }
      await untilMembers(group, [1]);
      await catalog.untilRemoved();
    }));

  it("hold up untilRemoved() until a quorum has confirmed the removal", () =>
    withHosts(3, async (hosts) => {
      // A committed no-op confirms the removal, so drop this group's no-ops.
      let silenced = 0;
      const [{ catalog }] = await hosts.startAll(() => {
        const transport = hosts.network.transport();
        const send = transport.send.bind(transport);
        transport.send = (address, envelopes) =>
          send(
            address,
            envelopes.filter(({ group, message }) =>
              group !== silenced || message.type !== "appendEntries" ||
              message.entries.every(({ type }) => type !== "noop")
            ),
          );
        // A long election timeout keeps member 1 the leader throughout.
        const groupOptions = () => ({ tuning: { electionTicks: 100 } });
        return { host: { transport }, groupOptions };
      });
      const group = await catalog.create("a");
      await untilMembers(group, [1, 2, 3]);
      await group.transferLeadership(1);
      await put(group, "leads");
      const { lastIndex } = group.status();
      await until(() =>
        group.status().members.every((it) => (it.matchIndex ?? 0) >= lastIndex)
      );
      silenced = group.group;
      await catalog.member.changeMembership({ remove: [3] });
      await untilMembers(group, [1, 2]);
      await assertRejects(
        () => catalog.untilRemoved({ timeoutMs: 300 }),
        RaftError,
        'group "a"',
      );
      silenced = 0;
      await catalog.untilRemoved();
    }));

  it("migrate off their only voter, even if it restarts after its removal", () =>
    withHosts(1, async (hosts) => {
      const old = await hosts.start(1);
      const group = await old.catalog.create("a");
      await put(group, "kept");
      await group.stop();
      const { catalog } = await hosts.start(4);
      await old.catalog.member.changeMembership({ add: [FOURTH] });
      await catalog.member.changeMembership({ remove: [1] });
      await old.host.stop();
      // The member learns of its removal before it has replayed the list.
      const machine = new KvMachine();
      const apply = (commands: readonly unknown[]) =>
        commands.map(() => ({ type: "setFull" } as const));
      const removed = await hosts.start(1, {
        machine: Object.assign(machine, { apply }),
      });
      await removed.catalog.member.closed;
      await removed.catalog.untilRemoved();
      await removed.host.stop();
      assertEquals(await has(await catalog.open("a"), "kept"), true);
    }));

  it("migrate off a removed host that has not replayed the members of the catalog", () =>
    withHosts(1, async (hosts) => {
      const old = await hosts.start(1);
      const group = await old.catalog.create("a");
      await put(group, "kept");
      await group.stop();
      const transport = hosts.network.transport();
      const send = transport.send.bind(transport);
      let repeatNotice: (() => void) | undefined;
      transport.send = (address, envelopes) => {
        const notices = envelopes.filter((it) => it.message.type === "removed");
        if (notices.length > 0) repeatNotice = () => send(address, notices);
        return send(address, envelopes);
      };
      const { catalog } = await hosts.start(4, { host: { transport } });
      await old.catalog.member.changeMembership({ add: [FOURTH] });
      await catalog.member.changeMembership({ remove: [1] });
      await until(() => repeatNotice !== undefined);
      await old.host.stop();
      // The replay stalls while the member's configuration lists only itself.
      const machine = new KvMachine();
      const applyNow = machine.apply.bind(machine);
      const apply = (...args: Parameters<typeof applyNow>) =>
        sleep(1_000).then(() => applyNow(...args));
      const removed = await hosts.start(1, {
        machine: Object.assign(machine, { apply }),
      });
      repeatNotice?.();
      await removed.catalog.member.closed;
      assertEquals(removed.catalog.member.status().conf.voters, [1]);
      await removed.catalog.untilRemoved();
      await removed.host.stop();
      assertEquals(await has(await catalog.open("a"), "kept"), true);
    }));

  it("no longer delay a host's removal once deleted", () =>
    withHosts(1, async (hosts) => {
      const { catalog } = await hosts.start(1);
      await (await catalog.create("a")).stop();
      let isOver = false;
      const waiting = catalog.untilRemoved().then(() => isOver = true);
      await catalog.create("b");
      assertEquals(isOver, false);
      await catalog.delete("a", { force: true });
      await waiting;
    }));
});

/** Runs a test with the status of a leader, and a list that adds a learner. */
function withStatuses(
  test: (own: GroupStatus, wanted: GroupStatus) => Promise<void>,
): Promise<void> {
  return withHosts(1, async (hosts) => {
    const { catalog: { member, ready } } = await hosts.start(1);
    await ready;
    const own = member.status();
    await member.changeMembership({ add: [{ ...FOURTH, role: "learner" }] });
    await test(own, { ...member.status(), ready: true });
  });
}

function membersFor(wanted: GroupStatus): MemberSync {
  const address = addressOf(1);
  return new MemberSync({
    address,
    clock: performance,
    catalog: () => wanted,
    problems: { reportFailure() {} },
  });
}

describe("the leader of a group", () => {
  it("runs at most 16 membership changes at once, and queues the rest", () =>
    withStatuses(async (own, wanted) => {
      const turns: string[] = [];
      /** Each function makes a running change fail. */
      const running: (() => void)[] = [];
      const groups = Array.from({ length: 40 }, (_, at): NamedMember => ({
        name: `${at}`,
        member: {
          status: () => own,
          barrier: () => Promise.resolve(),
          transferLeadership: () => Promise.resolve(),
          changeMembership() {
            turns.push(`${at}`);
            return new Promise((_, reject) => running.push(reject));
          },
        },
      }));
      const members = membersFor(wanted);
      while (turns.length < groups.length) {
        for (const group of groups) members.reconcile(group);
        assertEquals(running.length, 16);
        for (const fail of running.splice(0)) fail();
        await sleep(0);
      }
      assertEquals(turns.slice(0, 40), groups.map(({ name }) => name));
    }));

  it("changes members only if its host knows the catalog's membership, and otherwise defers to another leader", () =>
    withStatuses(async (own, wanted) => {
      const behind = { ...wanted, ready: false };
      const stopped = { code: "removed", message: "It was removed" } as const;
      const moved = wanted.members.map((one) => ({ ...one, address: "old:1" }));
      const cases: [GroupStatus, string[]][] = [
        [wanted, ["change"]],
        [behind, []],
        [{ ...wanted, members: moved }, []],
        [{ ...behind, stopped }, ["transfer"]],
        [
          { ...behind, conf: { ...wanted.conf, removed: [1] } },
          ["change", "transfer"],
        ],
      ];
      for (const [known, expected] of cases) {
        const calls: string[] = [];
        const fail = (call: string) => () => {
          calls.push(call);
          return Promise.reject(new Error(call));
        };
        const member = {
          status: () => own,
          changeMembership: fail("change"),
          barrier: () => Promise.resolve(),
          transferLeadership: fail("transfer"),
        };
        assertEquals(membersFor(known).reconcile({ name: "a", member }), false);
        await sleep(0);
        assertEquals(calls, expected);
      }
    }));
});

it("a follower wakes a quiesced group only if its leader's host was removed", () =>
  withStatuses((own, wanted) => {
    const members = membersFor({
      ...wanted,
      conf: { ...wanted.conf, removed: [2] },
    });
    const woken: number[] = [];
    for (const leader of [2, 3]) {
      const member: NamedMember["member"] = {
        status: () => ({ ...own, leader, quiesced: true, role: "follower" }),
        barrier: () => Promise.resolve(void woken.push(leader)),
        changeMembership: () => Promise.reject(),
        transferLeadership: () => Promise.reject(),
      };
      members.reconcile({ name: "a", member });
    }
    assertEquals(woken, [2]);
    return Promise.resolve();
  }));

it("a removed host ignores the overview of another cluster", () =>
  withStatuses(async (own, wanted) => {
    const request = (address: string) => {
      const clusterId = own.conf.clusterId + (address === "other" ? 1 : 0);
      const conf = { ...wanted.conf, clusterId, removed: [own.id] };
      return Promise.resolve(toOverview({ ...wanted, conf }, [], () => false));
    };
    const overview = await askForOverview({ request }, own, ["other", "own"]);
    assertEquals(overview?.clusterId, own.conf.clusterId);
  }));
