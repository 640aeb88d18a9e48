/** Every place that reads a kind of value gives a spelling the same meaning. */
import { describe, it } from "node:test";
import { assertEquals, assertRejects, assertThrows } from "@std/assert";
import * as fc from "fast-check";
import { Hono } from "hono";
import { adminApp, moveGroup, refuseForeignPages } from "@balsa/raft/admin";
import { connect } from "@balsa/raft/client";
import { KvMachine } from "@balsa/raft/machines/kv";
import { startMember } from "@balsa/raft/member";
import { verifyBackup } from "@balsa/raft/recovery";
import { startTestCluster } from "@balsa/raft/testing";
import { HttpTransport } from "@balsa/raft/transports/http";
import { quote } from "../../../examples/kv/launch.ts";
import { MemoryStorage } from "../../../storage/memory.ts";
import { MemoryNetwork } from "../../../transports/memory.ts";
import { balsa, withServer } from "../../support/cli/run.ts";
import { parseInShell } from "../../support/cli/shell.ts";
import { assertMentions } from "../../support/messages.ts";
import { mangled, padded, samples } from "../../support/spellings.ts";
import type { DefinedMachine } from "../../../mod.ts";

type NewCounter = () => DefinedMachine<{ add(): void }, { total(): number }>;

function start(clientAddress?: string) {
  return startMember({
    ...{ address: "a:1", members: ["a:1"], clientAddress, log: false },
    storage: new MemoryStorage(),
    transport: new MemoryNetwork().transport(),
    machine: new KvMachine(),
  });
}

/** Runs a test with a server that refuses everything, and records the requests. */
function withRequests(
  test: (address: string, seen: string[]) => Promise<void>,
): Promise<void> {
  const seen: string[] = [];
  return withServer((request, response) => {
    seen.push(`${request.url}`);
    response.writeHead(403, { connection: "close" }).end();
  }, (address) => test(address, seen));
}

describe("A host name", () => {
  it("is allowed as a browser sends it, or refused at once", async () => {
    await using member = await start();
    const readers = [
      (name: string) => adminApp(member, { insecure: true, hostNames: [name] }),
      (name: string) =>
        new Hono().use(refuseForeignPages([name])).get("*", (c) => c.text("")),
    ];
    const name = fc.constantFrom(
      "kv.example",
      "bücher.example",
      "kv_1",
      "[::1]",
    );
    for (const read of readers) {
      for (const typed of await samples(padded(fc.mixedCase(name)))) {
        const status = async (host: string) =>
          (await read(typed).request("/status", { headers: { host } })).status;
        const { host } = new URL(`http://${typed.trim()}:81`);
        assertEquals([await status(host), await status("evil")], [200, 403]);
      }
      for (const typed of ["::1", "fe80::1%eth0", "10.0.0.1", "*"]) read(typed);
      const others = ["", "a:80", "http://a", "a/", "*.a", "a,b", "a b", "u@a"];
      for (const typed of [...mangled("a"), ...others]) {
        assertThrows(() => read(typed), RangeError, "hostNames[0]");
      }
    }
  });
});

describe("The URL of an app", () => {
  const spell = (url: string) =>
    samples(
      padded(
        fc.tuple(
          fc.mixedCase(fc.constant("http")),
          fc.constantFrom("", "/", "//"),
        )
          .map(([scheme, end]) => scheme + url.slice(4) + end),
      ),
      6,
    );
  const mistakes = (url: string) => [...mangled(url), `${url}?a=1`, `${url}#`];
  const readers: Record<string, (url: string) => Promise<unknown>> = {
    "/app/status": async (url) => {
      throw new Error((await balsa("status", `--endpoint=${url}`)).err);
    },
    "/app/groups/a/move/": (url) =>
      moveGroup("a", { from: { url }, to: { url } }),
    "/app/": async (url) => await connect<NewCounter>(url).queries.total(),
  };

  for (const [path, read] of Object.entries(readers)) {
    it(`leads to ${path} in any spelling, or to no request`, () =>
      withRequests(async (address, seen) => {
        const url = `http://${address}/app`;
        for (const typed of mistakes(url)) {
          assertMentions(
            (await assertRejects(() => read(typed), Error)).message,
            "URL",
          );
        }
        assertEquals(seen, []);
        await assertRejects(() => read(url));
        const expected = seen.splice(0);
        assertMentions(expected.join(), path);
        for (const typed of await spell(url)) {
          await assertRejects(() => read(typed));
          assertEquals(seen.splice(0), expected, typed);
        }
      }));
  }

  it("is advertised without a trailing slash", async () => {
    const advertised = async (typed: string) => {
      await using member = await start(typed);
      return member.status().members[0]?.clientAddress;
    };
    for (const url of ["http://a:8001", "http://[::1]:8001/App"]) {
      for (const typed of await spell(url)) {
        assertEquals(await advertised(typed), url);
      }
      for (const typed of mistakes(url)) {
        await assertRejects(() => start(typed), RangeError, "clientAddress");
      }
    }
    assertEquals(await advertised("a:8001/"), "a:8001");
  });
});

describe("The address of a new member", () => {
  it("is stored as the member itself reads it", async () => {
    await using cluster = await startTestCluster(() => new KvMachine());
    const member = cluster.member(1);
    const add = (id: number, address: string) =>
      member.changeMembership({ add: [{ id, address, role: "learner" }] });
    for (const id of [4, 5]) {
      const typed = (await samples(padded(`b:${id}`)))[id] ?? "";
      await (id === 4 ? add(id, typed) : member.admit({ address: typed }));
    }
    const stored = member.status().members.map(({ address }) => address);
    assertEquals(stored.slice(3), ["b:4", "b:5"]);
    for (const address of mangled("c:1")) {
      await assertRejects(() => add(9, address), RangeError);
      await assertRejects(() => member.admit({ address }), RangeError);
    }
  });
});

describe("The path of the HTTP transport", () => {
  it("reaches the route, or is refused at once", async () => {
    const piece = fc.constantFrom(..."//ab.-@ä\\{ ?", "..", "%20");
    const outcomes = new Set<string>();
    for (
      const rest of await samples(fc.string({ unit: piece, maxLength: 4 }), 60)
    ) {
      const path = `/${rest}`;
      try {
        const transport = new HttpTransport({ insecure: true, path });
        outcomes.add(
          `${(await transport.fetch(new Request(`http://a${path}`))).status}`,
        );
      } catch (error) {
        outcomes.add((error as Error).name);
      }
    }
    assertEquals(outcomes, new Set(["405", "RangeError"]));
  });
});

describe("The command line", () => {
  it("sends no request with a value that it would misread", () =>
    withRequests(async (address, seen) => {
      const refused: string[][] = [];
      const field = fc.stringMatching(/^[a-z]{1,5}$/);
      for (const name of await samples(field, 3)) {
        const json = `\ufeff[{"${name}": 1,\r\n"${name}": 2}]`;
        refused.push(
          ["repeated", "call", "add", json],
          ["repeated", "row", "set", "t", "k", json, "--expect=1"],
        );
      }
      for (const peer of [...mangled("b:1"), "0.0.0.0:1", "[::]:1", "b:0"]) {
        refused.push(
          ["HOST:PORT", "add", peer],
          ["HOST:PORT", "move", `1=${peer}`],
        );
      }
      for (const [cause = "", ...args] of refused) {
        const { code, err } = await balsa(...args, `--endpoint=${address}`);
        assertEquals(code, 2, err);
        assertMentions(err, cause);
      }
      assertEquals(seen, []);
    }));
});

describe("The path of a backup", () => {
  it("is refused with the cause of its slip", async () => {
    for (
      const path of [...mangled("b"), "~/b", ...await samples(padded("b"), 3)]
    ) {
      await assertRejects(
        () => verifyBackup(path),
        RangeError,
        "expected a path",
      );
      assertMentions(
        (await balsa("export-sqlite", path, "out")).err,
        "expected a path",
      );
    }
  });
});

describe("The demo's commands", () => {
  it("keep their words in a shell", async () => {
    const piece = fc.constantFrom(..."a $'\"`\\!*~=;\n", "$work", "[::1]", "é");
    const words = await samples(fc.string({ unit: piece }), 100);
    assertEquals(parseInShell(`balsa ${words.map(quote).join(" ")}`), words);
  });
});
