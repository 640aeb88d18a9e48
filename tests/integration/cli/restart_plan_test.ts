/** Tests `restart-plan` with prepared plans. */
import { assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { assertMentions } from "../../support/messages.ts";
import { balsa, type Ran, withServer } from "../../support/cli/run.ts";

type Reply = readonly [status: number, body: unknown];

/** Returns a plan in which member 2 may stop unless there is a reason. */
function planWith(reason: string | null, permanent = false): Reply {
  const member = { role: "voter", ready: true, reason, permanent };
  const leader = { ...member, id: 1, leader: true, reason: "it leads" };
  return [200, { members: [{ ...member, id: 2, leader: false }, leader] }];
}

/** Runs the command. The server sends these replies and repeats the last one. */
async function run(line: string, ...replies: Reply[]): Promise<Ran> {
  let ran: Ran = { code: -1, out: "", err: "" };
  await withServer((_, response) => {
    const [status = 0, body] =
      (replies.length > 1 ? replies.shift() : replies[0]) ?? [];
    response.writeHead(status).end(JSON.stringify(body));
  }, async (address) => {
    ran = await balsa(...line.split(" "), "--endpoint", address);
  });
  return ran;
}

describe("balsa restart-plan", () => {
  it("prints a table, and succeeds if any member may stop", async () => {
    assertEquals(await run("restart-plan", planWith(null)), {
      code: 0,
      out: [
        "MEMBER  ROLE    READY  MAY STOP",
        "2       voter   yes    yes",
        "1       leader  yes    no: it leads",
      ].join("\n"),
      err: "",
    });
    const { code, err } = await run("restart-plan", planWith("no leader"));
    assertEquals([code, err], [1, "no member may stop now: no leader"]);
  });

  it("prints an advisory note, but still allows the member to stop", async () => {
    const member = { id: 1, role: "voter", leader: true, ready: true };
    const members = [{
      ...member,
      reason: null,
      permanent: false,
      note: "last",
    }];
    const { code, out } = await run("restart-plan 1", [200, { members }]);
    assertEquals([code, out.split("\n").at(-1)], [0, "note: last"]);
  });

  it("points to the mount path if the route does not exist", async () => {
    const error = { code: "unknownRoute", message: "no such route" };
    const { err } = await run("restart-plan", [404, { error }]);
    assertMentions(err, "mount path", "--endpoint");
  });

  it("waits until the member is safe to stop, and prints each blocking reason once", async () => {
    const error = { code: "notReady", message: "not joined" };
    const late = planWith("member 3 is not ready");
    const replies = [[503, { error }], late, late, planWith(null)] as const;
    const { code, err } = await run("restart-plan 2", ...replies);
    assertEquals(code, 0);
    assertEquals(err, "waiting: not joined\nwaiting: member 3 is not ready");
  });

  it("keeps waiting if another rollout takes the reservation first", async () => {
    const replies = [planWith(null), planWith("reserved"), planWith(null)];
    const { code, err } = await run("restart-plan 2", ...replies);
    assertEquals([code, err], [0, "waiting: reserved"]);
  });

  it("waits for any member if --wait is given without one", async () => {
    const replies = [planWith("no leader"), planWith(null)];
    const { code, err } = await run("restart-plan --wait 1m", ...replies);
    assertEquals([code, err], [0, "waiting: no leader"]);
  });

  it("exits with 1 and prints JSON if the member is still unsafe to stop after the wait", async () => {
    const line = "restart-plan 1 --wait 0 --json";
    const { code, err, out } = await run(line, planWith(null));
    assertEquals([code, err], [1, "member 1 must not stop now: it leads"]);
    assertEquals(JSON.parse(out), planWith(null)[1]);
  });

  const hopeless: readonly (readonly [string, string, Reply, string])[] = [
    ["the cluster needs another voter", "2", planWith("add", true), "add"],
    ["the member is unknown", "7", planWith(null), "members are 2, 1"],
    ["another program responds", "2", [200, "<html>"], "<html>"],
    ["the token is wrong", "2", [401, {
      error: { code: "unauthorized", message: "no token" },
    }], "--token-file"],
  ];
  for (const [when, member, reply, fact] of hopeless) {
    it(`does not wait if ${when}`, async () => {
      const { code, err } = await run(`restart-plan ${member}`, reply);
      assertEquals(code, 1);
      assertMentions(err, fact);
    });
  }
});
