/** Tests that a change of one group does not visit the others. */
import { assertEquals } from "@std/assert";
import { it } from "node:test";
import { KvMachine } from "@balsa/raft/machines/kv";
import { WITH_WITNESS, withHosts } from "../../support/catalog/hosts.ts";
import { sleep } from "../../support/waiting.ts";

it("creates, opens and deletes a group without visiting the other groups", () =>
  withHosts(3, async (hosts) => {
    const visits = { entries: 0, lists: 0, members: 0 };
    const machine = new KvMachine();
    const all = await hosts.startAll((id) => ({
      ...WITH_WITNESS,
      ...id === 1 && { machine },
    }));
    const [{ catalog }] = all;
    const settled = await catalog.create("settled");
    await sleep(2_000);

    const query = machine.query.bind(machine);
    machine.query = (asked) => {
      if (JSON.stringify(asked).includes("settled")) visits.entries++;
      return query(asked);
    };
    const status = settled.status.bind(settled);
    settled.status = () => (visits.members++, status());
    for (const { host } of all) {
      const groups = host.groups.bind(host);
      host.groups = () => (visits.lists++, groups());
    }
    await catalog.create("new");
    await catalog.open("new");
    await sleep(2_000);
    await catalog.delete("new");
    await sleep(2_000);
    assertEquals(visits, { entries: 0, lists: 0, members: 0 });
    assertEquals(all.map(({ host }) => host.groups().length), [2, 2, 2]);
  }));
