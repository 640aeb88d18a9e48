import { assertEquals } from "@std/assert";
import { it } from "node:test";
import { balsa } from "../../../../../tests/support/cli/run.ts";
import { freeAddress } from "../../../../../tests/support/ports.ts";
import { temporaryDirectory } from "../../../../../tests/support/temporary_directory.ts";
import { until } from "../../../../../tests/support/waiting.ts";
import { put } from "../../support/e2e/gateway.ts";
import { startProgram } from "../../support/e2e/program.ts";

it("--autopilot promotes a learner if there are too few voters, and logs this as JSON", async (t) => {
  const data = temporaryDirectory();
  const serve = (id: number, address: string, ...flags: string[]) =>
    startProgram([
      ...["serve", `--id=${id}`, `--members=${id}=${address}`, ...flags],
      ...["--http=127.0.0.1:0", `--data=${data}/${id}`],
    ]);
  const [own, address] = [await freeAddress(), await freeAddress()];
  const flags = ["--autopilot=3", "--autopilot-after=10s", "--log-format=json"];
  // A member that lists only itself admits others only with --join.
  const alone = serve(1, own);
  await alone.line(/^ready/);
  await put(alone, "a", "0");
  await alone.signal("SIGTERM");
  const first = serve(1, own, "--join", ...flags);
  const second = serve(2, address, "--join");
  t.after(() => Promise.all([first, second].map((it) => it.signal("SIGKILL"))));
  const [, http] = await first.line(/^ready .*http=(\S+)/);
  await second.line(/^ready/);
  await put(first, "a", "1");
  const body = JSON.stringify({ add: [{ id: 2, address, role: "learner" }] });
  const added = await fetch(`http://${http}/members`, { method: "POST", body });
  assertEquals(added.status, 200, await added.text());
  await first.line(
    /^\{"time".*"member 1: autopilot changed: promote member 2: the group has 1 of 3/,
    "err",
  );
  await until(async () => {
    const { out } = await balsa("status", "--json", `--endpoint=${http}`);
    return out.match(/"role":"voter"/g)?.length === 2;
  });
});
