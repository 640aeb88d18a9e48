/** Lists, retries and cancels tasks with `balsa timers`. */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { describe, it } from "node:test";
import { startTestCluster } from "@balsa/raft/testing";
import { listJson, operate } from "../../support/cli/operator.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { newMails } from "../../support/machines/define/mails.ts";
import { present } from "../../support/present.ts";
import { until } from "../../support/waiting.ts";

interface Attempt extends PromiseWithResolvers<boolean> {
  readonly signal: AbortSignal;
}

/** Starts three members whose attempts wait for the test. */
async function startService() {
  const cluster = await startTestCluster(newMails);
  const attempts: Attempt[] = [];
  const work = (id: number) =>
    void cluster.member(id).work({
      sendMail(_, { signal }) {
        const attempt = { ...Promise.withResolvers<boolean>(), signal };
        attempts.push(attempt);
        return attempt.promise;
      },
    }).catch(() => {});
  [1, 2, 3].forEach(work);
  const follower = async () => {
    const { id } = await cluster.leader();
    return cluster.member(id % 3 + 1);
  };
  const list = async () =>
    (await listJson(await follower(), "timers"))
      .map(({ failures, kind, name, state }) =>
        `${kind} ${name}, ${state}, ${failures}`
      ).join("; ");
  return {
    attempts,
    cluster,
    list,
    id: await cluster.member(1).commands.send("ada"),
    run: async (...args: string[]) =>
      operate(await follower(), "timers", ...args),
    async attempt(number: number) {
      await until(() => attempts.length >= number);
      return present(attempts[number - 1]);
    },
    async untilListed(expected: string) {
      await until(async () => await list() === expected);
    },
    async crashLeader() {
      const { id } = await cluster.leader();
      await cluster.crash(id);
      await cluster.restart(id);
      work(id);
    },
  };
}

type Service = Awaited<ReturnType<typeof startService>>;

function withService(test: (service: Service) => Promise<void>): Promise<void> {
  return withVirtualTime(async () => {
    const service = await startService();
    await test(service).finally(() => service.cluster.stop());
  }, { realIo: true });
}

async function quarantine(
  { attempt, crashLeader, list, untilListed }: Service,
) {
  for (const number of [1, 2, 3]) {
    await attempt(number);
    assertEquals(await list(), `task sendMail, running, ${number - 1}`);
    await crashLeader();
  }
  await untilListed("task sendMail, quarantined, 3");
}

describe("balsa timers with a task", () => {
  it("tells it from a timer, and retries it after a failure", () =>
    withService(async ({ attempt, cluster, id, list, run, untilListed }) => {
      const { commands, queries } = cluster.member(1);
      await commands.remind();
      const reminder = "timer mailed, waiting, 0";
      const first = await attempt(1);
      assertEquals(await list(), `task sendMail, running, 0; ${reminder}`);
      first.reject(new Error("Mailbox full"));
      await untilListed(`task sendMail, waiting, 1; ${reminder}`);
      assertMatch(
        await run(),
        /task +sendMail +waiting +"ada" +1 +Mailbox full/,
      );
      assertMatch(await run("retry", id), /^committed/);
      (await attempt(2)).resolve(true);
      await untilListed(reminder);
      assertEquals(await queries.reports(), 1);
    }));

  it("starts no second attempt beside a running one", () =>
    withService(async ({ attempt, attempts, cluster, id, run, ...service }) => {
      const first = await attempt(1);
      assertMatch(await run("retry", id), /^1: .*no failed timer/);
      first.reject(new Error("Mailbox full"));
      await service.untilListed("task sendMail, waiting, 1");
      await run("retry", id);
      const second = await attempt(2);
      await run("retry", id);
      assertEquals(await service.list(), "task sendMail, running, 1");
      assert(!second.signal.aborted);
      second.resolve(true);
      await service.untilListed("");
      assertEquals(attempts.length, 2);
      assertEquals(await cluster.member(1).queries.reports(), 1);
    }));

  it("aborts a running attempt on cancel, and drops its result", () =>
    withService(async ({ attempt, cluster, id, list, run }) => {
      const { resolve, signal } = await attempt(1);
      assertMatch(await run("cancel", id), /^committed/);
      await until(() => signal.aborted);
      resolve(true);
      await cluster.advance(1_000);
      assertEquals(await list(), "");
      assertEquals(await cluster.member(1).queries.reports(), 0);
    }));

  it("retries one that is quarantined", () =>
    withService(async (service) => {
      const { attempt, cluster, id, list, run, untilListed } = service;
      await quarantine(service);
      assertMatch(await run(), /crashed several leaders/);
      assertMatch(await run("retry", id), /^committed/);
      const { resolve } = await attempt(4);
      assertEquals(await list(), "task sendMail, running, 3");
      resolve(true);
      await untilListed("");
      assertEquals(await cluster.member(1).queries.reports(), 1);
    }));

  it("cancels one that is quarantined", () =>
    withService(async (service) => {
      const { attempts, cluster, id, list, run } = service;
      await quarantine(service);
      assertMatch(await run("cancel", id), /^committed/);
      await cluster.advance(120_000);
      assertEquals([await list(), attempts.length], ["", 3]);
      assertEquals(cluster.members.flatMap((it) => it.problems()), []);
    }));
});
