/** Unblocks a release on real processes, with the commands that Balsa suggests. */
import { assertEquals, assertMatch } from "@std/assert";
import { execSync } from "node:child_process";
import { it } from "node:test";
import { bundleOf } from "../../../tools/programs.ts";
import { balsa } from "../../support/cli/run.ts";
import { freePorts } from "../../support/ports.ts";
import { present } from "../../support/present.ts";
import { until } from "../../support/waiting.ts";
import { ProcessCluster } from "../../support/e2e/cluster.ts";
import { commandFor } from "../../support/e2e/runtimes.ts";

const IDS = [1, 2, 3];
const HOSTILE = "b'; echo $HOME `id`";

/** Splits the first group of a match into words, as a shell does. */
function findWords(text: string, pattern: RegExp): string[] {
  const line = present(pattern.exec(text)?.[1]);
  // Older versions of dash lack the $'…' of POSIX.1-2024.
  return `${execSync(`printf '%s\\n' ${line}`, { shell: "bash" })}`.trimEnd()
    .split("\n");
}

it("a release proceeds once its bad rows are repaired, whether some or all members run it", async () => {
  const ports = await freePorts(6);
  await using cluster = new ProcessCluster({
    programs: [
      commandFor("deno", bundleOf("tests/e2e/admin/links_service.ts")),
    ],
    ports: { raft: ports.slice(0, 3), http: ports.slice(3) },
  });
  const start = (id: number, version: number) =>
    cluster.launch(id, [
      `${version}`,
      JSON.stringify({
        id,
        members: IDS.map((it) => cluster.address(it)),
        directory: cluster.memberDirectory(id),
        admin: { listen: cluster.address(id, "http"), insecure: true },
      }),
    ]);
  const see = (pattern: RegExp, ...args: string[]) =>
    until(async () => {
      for (const id of IDS) {
        const { out } = await balsa(...args, "--endpoint", cluster.url(id));
        if (pattern.test(out)) return out;
      }
    }, { everyMs: 100 });
  /** A repair is safe to repeat, should an election interrupt it. */
  const repair = async (row: RegExp, command: RegExp, ...value: string[]) => {
    const show = findWords(await see(row, "explain"), /run `balsa (.*?)`\)/)
      // `see` tries every member.
      .filter((word) => !word.startsWith("--endpoint="));
    const words = findWords(await see(/etag/, ...show), command);
    await until(async () => {
      const { code, err } = await balsa(...words, ...value);
      return code === 0 || err.includes("has been changed");
    }, { everyMs: 100 });
  };

  for (const id of IDS) start(id, 1);
  await see(
    /done/,
    "call",
    "add",
    JSON.stringify({ a: "?", [HOSTILE]: "?", c: "late" }),
  );
  await cluster.kill([1]);
  start(1, 2);
  await repair(/links\["a"/, /balsa (row delete .*)/);

  await cluster.kill([2, 3]);
  for (const id of [2, 3]) start(id, 2);
  await repair(/links\["b/, /balsa (row set .*) JSON/, '{"url":"http://b"}');
  await repair(
    /stuck.*links\["c/,
    /balsa (row set .*) JSON/,
    '{"url":"http://c"}',
  );

  const rows = await see(/"host":"c"/, "data", "links", "--json");
  const row = JSON.parse(present(rows.split("\n")[0]));
  assertEquals([row.key, row.value], [HOSTILE, { url: "http://b", host: "b" }]);
  await see(/^ready/, "ready");
  assertMatch(cluster.log.join("\n"), /asked to delete state.links\["a"\]/);
});
