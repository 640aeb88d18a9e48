import { assert, assertEquals } from "@std/assert";
import { it } from "node:test";
import { followList, toPage } from "../../../src/catalog/witness_list.ts";
import { LocalHost } from "../../../src/host/raft_host.ts";
import { withHosts } from "../../support/catalog/hosts.ts";

it("a witness fetches a long list in pages, and never returns to a stale one", () =>
  withHosts(1, async (hosts) => {
    const { catalog: { member }, host } = await hosts.start(1);
    assert(host instanceof LocalHost);
    const entries = Array.from({ length: 300 }, (_, at) => (
      {
        stage: "active",
        name: `${at}`,
        group: at + 1,
        created: at,
        revision: at,
      } as const
    ));
    const stale = { entries: entries.slice(0, 1), isCurrent: false };
    const long = { entries, isCurrent: true };
    const empty = { entries: [], isCurrent: true };
    const responses = [stale, long, long, stale, long];
    host.request = (_address, _name, request) =>
      Promise.resolve(
        toPage(request, member.status(), responses.shift() ?? empty),
      );
    let commitIndex = 0;
    const status = () => ({ ...member.status(), commitIndex: ++commitIndex });
    const lists = followList(
      { host, catalog: { status }, moved: [] },
      new AbortController().signal,
    );
    for (const expected of [stale, long, empty]) {
      assertEquals((await lists.next()).value.entries, expected.entries);
    }
  }));
