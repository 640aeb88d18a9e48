/** Tests that a group whose machine hangs or fails holds up no other group. */
import {
  assert,
  assertEquals,
  assertRejects,
  assertStringIncludes,
} from "@std/assert";
import { describe, it } from "node:test";
import { RaftError } from "@balsa/raft";
import { LocalGroup } from "../../../src/host/local_group.ts";
import { noop } from "../../../src/util/tasks.ts";
import {
  faultyMachine,
  METHODS,
} from "../../support/catalog/faulty_machines.ts";
import {
  has,
  put,
  type TestHost,
  withHosts,
} from "../../support/catalog/hosts.ts";
import { scaled } from "../../support/effort.ts";
import { present } from "../../support/present.ts";
import { drawFrom } from "../../support/random.ts";
import { until, withTimeout } from "../../support/waiting.ts";

/** Holds up machines until it is opened. */
function newGate() {
  let open = noop;
  const opened = new Promise<void>((resolve) => open = resolve);
  return { open, pass: () => opened };
}

/** Uses a new group, in less virtual time than any step takes to be overdue. */
async function useNewGroup(all: readonly TestHost[], name: string) {
  const { catalog } = present(all[0]);
  const use = async () => {
    await put(await catalog.create(name), "key");
    for (const { catalog } of all) {
      assertEquals(await has(catalog.get(name), "key"), true);
    }
    await catalog.delete(name);
  };
  await withTimeout(use(), 1_900, `use group ${name}`);
}

describe("a start that hangs on one host", () => {
  it("is a problem until it ends, and lets all groups be created", () =>
    withHosts(3, async (hosts) => {
      const gate = newGate();
      const all = await hosts.startAll((id) => ({
        newMachine: (name) =>
          faultyMachine(
            id === 2 && name === "a" ? "open" : undefined,
            gate.pass,
          ),
      }));
      const second = present(all[1]);
      const creating = all[0].catalog.create("a", { timeoutMs: 10_000 });
      await until(() => second.host.groups().length > 1);
      await useNewGroup(all, "b");
      await put(await creating, "key");
      const [problem] = second.catalog.member.problems();
      assertEquals(problem?.code, "catalogBlocked");
      assertStringIncludes(problem?.message ?? "", 'Still starting group "a"');
      assertEquals(second.problems[0], problem?.message);
      gate.open();
      const late = present(await second.catalog.open("a"));
      await late.ready;
      assertEquals(await has(late, "key"), true);
      assertEquals(second.catalog.member.problems(), []);
      assertEquals(second.host.groups(), [1, late.group]);
    }));

  it("lets a restarted host serve its other groups, however many hang", () =>
    withHosts(1, async (hosts) => {
      const old = await hosts.start(1);
      const names = Array.from({ length: 17 }, (_, at) => `hanging ${at}`);
      await Promise.all([...names, "last"].map((it) => old.catalog.create(it)));
      await hosts.stop();
      const gate = newGate();
      const { catalog } = await hosts.start(1, {
        newMachine: (name) =>
          faultyMachine(name === "last" ? undefined : "open", gate.pass),
      });
      await put(present(await catalog.open("last", { timeoutMs: 2_000 })), "a");
      await catalog.ready;
      assertEquals(catalog.member.problems().length, names.length);
      gate.open();
    }));

  it("leaves no member running if the catalog stops meanwhile", () =>
    withHosts(1, async (hosts) => {
      const gate = newGate();
      const { catalog, host } = await hosts.start(1, {
        newMachine: () => faultyMachine("open", gate.pass),
      });
      await assertRejects(() => catalog.create("a", { timeoutMs: 500 }));
      await catalog.member.stop();
      gate.open();
      await until(() => host.status().groupCount === 0);
    }));
});

describe("a deletion that hangs", () => {
  it("is a problem, and delays a new group of its name only for a while", () =>
    withHosts(1, async (hosts) => {
      const gate = newGate();
      const one = await hosts.start(1);
      const old = await one.catalog.create("a");
      assert(old instanceof LocalGroup);
      const discard = old.discard.bind(old);
      old.discard = () => gate.pass().then(discard);
      const deleting = one.catalog.delete("a");
      await useNewGroup([one], "b");
      await deleting;
      assertStringIncludes(`${one.problems}`, 'Still deleting group "a"');
      await useNewGroup([one], "a");
      gate.open();
      await until(() => one.host.groups().length === 1);
    }));

  it("is not confirmed if it is forced, because the group has no fence", () =>
    withHosts(1, async (hosts) => {
      const gate = newGate();
      const { catalog } = await hosts.start(1);
      const old = await catalog.create("a");
      assert(old instanceof LocalGroup);
      const discard = old.discard.bind(old);
      Object.assign(old, {
        fence: gate.pass,
        discard: () => gate.pass().then(discard),
      });
      const force = () =>
        catalog.delete("a", { force: true, timeoutMs: 6_000 });
      await assertRejects(force, RaftError, "has not confirmed");
      gate.open();
      assert(await force());
    }));
});

describe("groups with random faults", () => {
  for (let seed = 1; seed <= scaled(15); seed++) {
    it(`hold up no other group, and recover (seed ${seed})`, () =>
      withHosts(3, async (hosts) => {
        const draw = drawFrom(seed);
        const gate = newGate();
        const names = ["a", "b", "c", "d"];
        let isFaulty = false;
        const newMachine = (name: string) => {
          const hangs = draw(3) > 0;
          return faultyMachine(
            names.includes(name) ? METHODS[draw(METHODS.length)] : undefined,
            async () => {
              if (!isFaulty) return;
              if (!hangs) throw new Error("broken");
              await gate.pass();
            },
          );
        };
        const all = await hosts.startAll(() => ({ newMachine }));
        for (const name of [...names.slice(1), "healthy"]) {
          const group = await all[0].catalog.create(name);
          await put(group, "kept");
        }
        await Promise.all(
          all.flatMap(({ catalog }) =>
            catalog.list().map(({ name }) => catalog.get(name)?.snapshot())
          ),
        );
        isFaulty = true;
        for (let step = 0; step < 6; step++) {
          const [at, name] = [draw(3), present(names[draw(names.length)])];
          const { catalog, host } = present(all[at]);
          const kind = draw(4);
          if (kind === 0) catalog.create(name).catch(noop);
          else if (kind === 1) catalog.delete(name).catch(noop);
          else if (kind === 2) {
            for (const name of names) {
              const group = catalog.get(name);
              if (group) {
                put(group, "a").then(() => group.snapshot()).catch(noop);
              }
            }
          } else {
            await host.stop().catch(noop);
            all[at] = await hosts.start(at + 1, { newMachine });
            await present(all[at]).catalog.open("healthy", {
              timeoutMs: 1_900,
            });
          }
          await useNewGroup(all, `new ${step}`);
          const healthy = present(present(all[at]).catalog.get("healthy"));
          await put(healthy, `${step}`);
          await healthy.snapshot({ timeoutMs: 4_500 });
        }
        isFaulty = false;
        gate.open();
        await until(() =>
          all.every(({ catalog, host }) =>
            host.groups().length === catalog.list().length + 1 &&
            catalog.list().every(({ name }) => catalog.get(name))
          )
        );
        // The hosts that were stopped earlier repeat their errors.
        await hosts.stop().catch(noop);
      }));
  }
});
