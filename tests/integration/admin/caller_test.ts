/** An operator acts for a user. */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { describe, it } from "node:test";
import { type GroupOf, RaftHost } from "@balsa/raft";
import { adminApp } from "@balsa/raft/admin";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import {
  type Answer,
  assertRefused,
  call,
  TOKEN,
} from "../../support/admin/cluster.ts";
import { operate } from "../../support/cli/operator.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { newMails } from "../../support/machines/define/mails.ts";

const READ_TOKEN = "only-for-reading";

interface Setup {
  readonly member: GroupOf<typeof newMails>;
  /** The audit lines, each after the name of its event. */
  readonly log: string[];
  post(body: object, token?: string): Promise<Answer>;
}

function withMember(test: (setup: Setup) => Promise<void>): Promise<void> {
  return withVirtualTime(async () => {
    const log: string[] = [];
    const child = ({ event }: { event: string }) => ({
      warn: (line: string) =>
        event.startsWith("operator") && log.push(`${event} ${line}`),
    });
    const host = await RaftHost.start({
      deployment: "mail",
      address: "host:1",
      storage: new MemoryStorage(),
      transport: new MemoryNetwork().transport(),
      log: Object.assign({ error() {}, warn() {} }, { child }),
    });
    const member = await host.startGroup({
      group: 1,
      machine: newMails(),
      members: ["host:1"],
    });
    const app = adminApp(member, { token: TOKEN, readToken: READ_TOKEN });
    const post = (body: object, token = TOKEN) =>
      call(app, "POST /data/call", body, { authorization: `Bearer ${token}` });
    await test({ log, member, post }).finally(() => host.stop());
  }, { realIo: true });
}

describe("an operator's call for a user", () => {
  it("reaches commands and queries through balsa call --caller", () =>
    withMember(async ({ member }) => {
      const run = (...args: string[]) => operate(member, "call", ...args);
      assertEquals(await run("whoami"), '"nobody"');
      assertEquals(await run("whoami", "--caller", "ada"), '"ada"');
      assertMatch(await run("sign", "--caller", "ada"), /"caller": "ada"/);
      // An unset shell variable must not turn into the operator's own call.
      assertMatch(await run("whoami", "--caller", ""), /^\d: .*caller/);
      assertMatch(await run("whoami", "--caller="), /^\d: .*caller/);
    }));

  it("is logged with the operator and the user, even if it only reads", () =>
    withMember(async ({ log, post }) => {
      await post({ name: "whoami" });
      await post({ name: "whoami", caller: "ada" });
      await post({ name: "sign", caller: 'x": done\nforged' });
      await post({ name: "send", caller: "ada", input: ["secret"] });
      await post({ name: "hasReports", caller: "ada", input: "many" });
      const start = "member 1: the operator with token HASH asked to call";
      assertEquals(log.map((it) => it.replace(/token \w{4}/, "token HASH")), [
        `operatorRead ${start} whoami as "ada": done`,
        `operatorWrite ${start} sign as "x\\": done\\nforged": done`,
        `operatorWrite ${start} send as "ada": refused (invalidCommand)`,
        `operatorRead ${start} hasReports as "ada": refused (invalidCommand)`,
      ]);
    }));

  it("cannot hide a write in the log behind a flood of reads", () =>
    withMember(async ({ log, post }) => {
      for (let at = 0; at < 50; at++) {
        await post({ name: "whoami", caller: `${at}` });
      }
      assert(log.length < 50);
      await post({ name: "sign", caller: "ada" });
      assertMatch(log.join("\n"), /sign as "ada": done/);
    }));

  it("needs the admin token, and an ID of 1 to 256 characters", () =>
    withMember(async ({ log, post }) => {
      for (const name of ["whoami", "sign"]) {
        assertEquals(
          (await post({ name, caller: "a" }, READ_TOKEN)).status,
          403,
        );
        for (const caller of ["", "x".repeat(257), null, 7, ["ada"]]) {
          assertRefused(await post({ name, caller }), 400, "badRequest");
        }
      }
      assertEquals(log, []);
      for (const caller of ["x".repeat(256), " ", "😀".repeat(128)]) {
        const { json } = await post({ name: "whoami", caller });
        assertEquals(json.result, caller);
      }
    }));

  it("can neither read nor take the user's idempotency keys", () =>
    withMember(async ({ member, post }) => {
      const options = { caller: "ada", idempotencyKey: "key" };
      const own = await member.commands.sign(undefined, options);
      assertRefused(
        await post({ name: "sign", ...options }),
        400,
        "badRequest",
      );
      const { json } = await post({ name: "sign", caller: "ada" });
      assert(json.result.nonce !== own.nonce);
      assertEquals(await member.commands.sign(undefined, options), own);
    }));
});
