import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { createServer, type Server } from "node:http";
import { after, before, beforeEach, describe, it, mock } from "node:test";
import { EXIT, ExitError } from "../../../../examples/kv/util/exit.ts";
import {
  type MemberState,
  planRestart,
  runRestartPlan,
} from "../../../../examples/kv/cli/restart_plan.ts";
import { Servers } from "../../../../src/admin/cli/servers.ts";
import { freePorts } from "../../../support/ports.ts";
import {
  assertEachMentions,
  assertMentions,
} from "../../../support/messages.ts";

/**
 * Describes members: `V` voter, `L` leader, `l` learner, `W` witness; `-` is not
 * ready.
 */
function membersOf(text: string): MemberState[] {
  return text.split(" ").map((word, at) => ({
    id: at + 1,
    role: word.startsWith("l")
      ? "learner"
      : word.startsWith("W")
      ? "witness"
      : "voter",
    leader: word.startsWith("L"),
    ready: !word.endsWith("-"),
  }));
}

describe("planRestart()", () => {
  const cases: readonly (readonly [string, string, Record<number, string>])[] =
    [
      ["V L V", "allows each member of a healthy cluster, the leader last", {}],
      ["V- L V", "allows only the member that is not ready", {
        2: "member 1 is not ready",
        3: "member 1 is not ready",
      }],
      ["V- L V-", "allows no voter if two of them are not ready", {
        1: "member 3 is not ready",
        2: "members 1 and 3 are not ready",
        3: "member 1 is not ready",
      }],
      ["V V V", "allows no voter without a leader", {
        1: "no leader",
        2: "no leader",
        3: "no leader",
      }],
      ["L V l", "allows only the learner of a cluster with two voters", {
        1: "2 voters",
        2: "2 voters",
      }],
      ["L V V l-", "does not wait for learners", {}],
    ];
  for (const [members, name, reasons] of cases) {
    it(name, () => {
      const plan = planRestart(membersOf(members));
      for (const { id, reason } of plan) {
        const fact = reasons[id];
        if (fact === undefined) assertEquals(reason, null);
        else assertMentions(reason ?? "", fact);
      }
      const leader = plan.findIndex((member) => member.leader);
      assertEquals(leader, leader < 0 ? -1 : plan.length - 1);
    });
  }
});

describe("planRestart() with a witness", () => {
  const reasonsOf = (text: string, groupCount: number) => {
    const voters = membersOf(text).filter(({ role }) => role === "voter").map((
      { id },
    ) => id);
    const groups = Array.from({ length: groupCount }, (_, at) => ({
      group: at + 1,
      voters,
    }));
    return planRestart(membersOf(text), groups).map(({ reason }) => reason);
  };

  it("allows each member if there is only one group", () => {
    assertEquals(reasonsOf("V L W", 1), [null, null, null]);
  });

  it("allows only the witness if the other groups have two voters", () => {
    const [voter, witness, leader] = reasonsOf("V L W", 2);
    assertEquals(witness, null);
    for (const reason of [voter, leader]) {
      assertMentions(reason ?? "", "no witness", "2 voters");
    }
    assertEquals(reasonsOf("V L V W", 2), [null, null, null, null]);
  });
});

describe("kv restart-plan", () => {
  let servers: readonly Server[] = [];
  let endpoints = "";
  /** The member that is not ready. 0 for none. */
  let behind = 0;
  /** The response to `GET /members`. */
  let list = "";
  /** The voters of group 7. */
  let voters: readonly number[] = [];
  /** The name with which member 3 responds. */
  let sender: string | null = null;
  let healthy = "";
  let out: string[] = [];
  let err: string[] = [];
  let onError: () => void;

  before(async () => {
    const ports = await freePorts(3);
    endpoints = `127.0.0.1:${ports[0]}`;
    const members = ports.map((port, at) => ({
      id: at + 1,
      clientAddress: `127.0.0.1:${port}`,
      role: "voter",
      leader: at === 0,
    }));
    healthy = JSON.stringify({ cluster: "7.kv", members });
    servers = members.map(({ id }) =>
      createServer((request, response) => {
        const [url] = (request.url ?? "").split("?");
        if (id !== 3 || sender !== null) {
          response.setHeader(
            "balsa-sender",
            id === 3 ? `${sender}` : `${id}.7.kv`,
          );
        }
        if (url === "/members") return response.end(list);
        if (url === "/groups") {
          // A member that is behind does not know the newest voters.
          const known = id === behind ? [] : voters;
          const groups = [{ group: 1, voters: [1, 2, 3] }, {
            group: 7,
            voters: known,
          }];
          return response.end(JSON.stringify({ groups }));
        }
        response.statusCode = id === behind ? 503 : 200;
        response.end();
      })
    );
    await Promise.all(
      servers.map((server, at) =>
        new Promise<void>((resolve) =>
          server.listen(ports[at], "127.0.0.1", resolve)
        )
      ),
    );
  });
  beforeEach(() => {
    behind = 0;
    sender = "3.7.kv";
    voters = [1, 2, 3];
    list = healthy;
    out = [];
    err = [];
    onError = () => {};
  });
  after(() => {
    for (const server of servers) {
      server.closeAllConnections();
      server.close();
    }
  });

  async function run(id?: number, waitMs = Infinity, isJson = false) {
    const options = { id, waitMs, isJson };
    return await runRestartPlan(new Servers({ endpoints }), options, {
      out: (line) => void out.push(line),
      err: (line) => {
        err.push(line);
        onError();
      },
    });
  }

  it("prints a table", async () => {
    assertEquals(await run(), EXIT.ok);
    assertEquals(out, [[
      "MEMBER  ROLE    READY  MAY STOP",
      "2       voter   yes    yes",
      "3       voter   yes    yes",
      "1       leader  yes    yes",
    ].join("\n")]);
  });

  for (
    const [name, who] of [
      ["1.7.kv", "member 1"],
      ["3.8.kv", "a member of another cluster"],
      ["3.7.other", "a member of another cluster"],
      [null, "another program"],
    ] as const
  ) {
    it(`does not trust a ready server with the name ${name} at the address of a member`, async () => {
      sender = name;
      assertEquals(await run(2, 0), EXIT.failed);
      assertStringIncludes(err.join(), `must not stop now: ${who} responds at`);
    });
  }

  it("waits until the other members are ready", async () => {
    behind = 3;
    onError = () => behind = 0;
    assertEquals(await run(2), EXIT.ok);
    assertEquals(err, ["waiting: member 3 is not ready"]);
  });

  it("waits until all groups have the voters of the first group", async () => {
    voters = [1, 2, 4];
    onError = () => voters = [1, 2, 3];
    assertEquals(await run(2), EXIT.ok);
    assertEquals(err, ["waiting: group 7 still has voters 1, 2, 4"]);
  });

  it("lets a member stop if it is the only member that is not ready", async () => {
    behind = 1;
    assertEquals(await run(1, 0), EXIT.ok);
  });

  it("waits for a response that takes 4 s because the link loses packets", async () => {
    const clock = mock.method(
      AbortSignal,
      "timeout",
      (ms: number) =>
        ms > 4_000 ? new AbortController().signal : AbortSignal.abort(),
    );
    const code = await run(2, 0);
    clock.mock.restore();
    assertEquals(code, EXIT.ok);
  });

  it("exits with 1 and prints JSON if the member must not stop in time", async () => {
    behind = 2;
    assertEquals(await run(3, 0, true), EXIT.failed);
    assertEachMentions(err, [/^member 3/, "member 2", "not ready"]);
    const { members } = JSON.parse(out.join());
    assertEquals(members[1], {
      ...{ id: 3, role: "voter", leader: false, ready: true },
      reason: "member 2 is not ready",
    });
  });

  it("does not wait for a voter that groups without a witness always need", async () => {
    list = healthy.replace(
      '"voter","leader":false',
      '"witness","leader":false',
    );
    assertEquals(await run(3), EXIT.failed);
    assertEachMentions(err, [/^member 3/, "no witness", "2 voters"]);
  });

  it("waits for a member that has not joined the cluster yet", async () => {
    list = `{"cluster":"0.kv","members":[]}`;
    onError = () => list = healthy;
    assertEquals(await run(2), EXIT.ok);
    assertEachMentions(err, ["waiting", "not joined"]);
  });

  it("refuses the response of another server", async () => {
    list = "<html>";
    const error = await assertRejects(() => run(), ExitError);
    assertMentions(error.message, "--endpoint", "<html>");
  });
});
