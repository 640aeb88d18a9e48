/**
 * Compares docs/deployment/monitoring.md and the files in examples/kv/deploy/monitoring with the
 * metrics that a server returns.
 */
import { assert, assertEquals } from "@std/assert";
import { after, before, describe, it } from "node:test";
import { ServerProcess } from "../kv/server_process.ts";
import { Trio } from "../../examples/kv/support/trio.ts";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const FOLDER = "examples/kv/deploy/monitoring";

/** A row of the table in the document. */
interface Row {
  readonly name: string;
  readonly type: string;
  readonly labels: string;
  readonly help: string;
}

/** Reads the table of metrics. */
async function documentedRows(): Promise<Row[]> {
  const text = await Deno.readTextFile("docs/deployment/monitoring.md");
  const row = /^\| `(\w+)` +\| (\w+) +\| ([\w, ]*?) *\| (.*?) *\|$/gm;
  return [...text.matchAll(row)].map(([, name = "", type = "", ...rest]) => {
    const [labels = "", help = ""] = rest;
    return { name, type, labels, help };
  });
}

/** Returns the labels of each metric that has samples. */
function labelsIn(text: string): Map<string, string> {
  const found = new Map<string, string>();
  for (
    const [, name = "", list = ""] of text.matchAll(/^(\w+)(?:\{(.*)\})? /gm)
  ) {
    const labels = [...list.matchAll(/(\w+)="/g)].map(([, label]) => label)
      .filter((label) => label !== "le");
    found.set(name.replace(/_(bucket|sum|count)$/, ""), labels.join(", "));
  }
  return found;
}

/** Returns the metrics that an expression of Prometheus reads. */
function metricsIn(expression: string): string[] {
  const names = expression
    .replace(
      /"[^"]*"|\{[^}]*\}|\[[^\]]*\]|\b(by|(unless )?on) *\([^)]*\)/g,
      " ",
    )
    // A name in front of a parenthesis is a function.
    .match(/\b[a-z_]\w*\b(?! *\()/gi);
  return (names ?? []).map((name) => name.replace(/_(bucket|sum|count)$/, ""));
}

describe("docs/deployment/monitoring.md", () => {
  let directory: string;
  let server: ServerProcess;
  let text: string;
  before(async () => {
    directory = temporaryDirectory();
    const [http, raft] = await freePorts(2);
    server = new ServerProcess([
      "serve",
      ...["--id", "1", "--members", `1=127.0.0.1:${raft}`],
      ...["--http", `127.0.0.1:${http}`, "--data", `${directory}/data`],
      ...["--etcd", "127.0.0.1:0"],
    ]);
    await server.line(/^ready/);
    text = await (await fetch(`http://127.0.0.1:${http}/metrics`)).text();
  });
  after(async () => {
    await server.signal("SIGKILL");
  });

  it("lists exactly the metrics of a server, with type and meaning", async () => {
    const header = /^# HELP (\w+) (.*)\n# TYPE \w+ (\w+)$/gm;
    const printed = [...text.matchAll(header)]
      .map(([, name, help, type]) => `${name} ${type} ${help}`);
    const documented = (await documentedRows())
      .map(({ help, name, type }) => `${name} ${type} ${help}`);
    assertEquals(documented.sort(), printed.sort());
  });

  it("names the labels of the metrics", async () => {
    const trio = await Trio.start({ timeoutMs: 10_000 });
    const member = trio.leader;
    await trio.call("/kv/a", { method: "PUT", body: "x", member });
    await trio.call("/snapshot", { method: "POST", member });
    const found = labelsIn((await trio.call("/metrics", { member })).text);
    await trio.stop();
    const rows = await documentedRows();
    const shown = rows.filter(({ name }) => found.has(name));
    assert(shown.length > 30, `only ${shown.length} metrics have values`);
    for (const { labels, name } of shown) {
      assertEquals(labels, found.get(name), name);
    }
  });

  it("comes with a dashboard that does not show old values as current ones", async () => {
    const dashboard = await Deno.readTextFile(`${FOLDER}/dashboard.json`);
    const { panels }: {
      panels: { type: string; title: string; targets: { instant?: true }[] }[];
    } = JSON.parse(dashboard);
    const single = panels.filter(({ type }) => type === "stat");
    assert(single.length > 0);
    for (const { targets, title } of single) {
      assert(targets.every(({ instant }) => instant === true), title);
    }
  });

  it("lists all metrics that the alerts and the dashboard read", async () => {
    const rules = await Deno.readTextFile(`${FOLDER}/alerts.yml`);
    const rule = /^ +expr: (?:\|\n((?: {10}.*\n)+)|(.*)\n)/gm;
    const alerts = [...rules.matchAll(rule)]
      .map(([, block, line]) => block ?? line ?? "");
    const dashboard = await Deno.readTextFile(`${FOLDER}/dashboard.json`);
    const { panels }: { panels: { targets: { expr: string }[] }[] } = JSON
      .parse(dashboard);
    const panelExpressions = panels.flatMap(({ targets }) =>
      targets.map(({ expr }) => expr)
    );
    assertEquals(alerts.length, rules.split("- alert:").length - 1);
    const rows = await documentedRows();
    const known = new Set(rows.map(({ name }) => name));
    // After a restart, these functions would add the whole value of a gauge.
    const gauges = rows.filter(({ type }) => type === "gauge");
    for (const expression of [...alerts, ...panelExpressions]) {
      const counters = [...expression.matchAll(/\b(?:rate|increase)\((\w+)/g)]
        .map(([, name]) => name);
      const wrong = gauges.filter(({ name }) => counters.includes(name));
      assertEquals(wrong, [], expression);
    }
    // Prometheus itself adds this metric.
    known.add("up");
    for (const expression of panelExpressions) {
      // Every selector needs the `cluster` label. An empty `$cluster` also
      // matches time series without this label.
      const selectors = expression.split('{job="$job", cluster="$cluster"');
      const count = metricsIn(expression).length;
      assertEquals(selectors.length - 1, count, expression);
    }
    for (const expression of [...alerts, ...panelExpressions]) {
      const names = metricsIn(expression);
      assert(names.length > 0, expression);
      assertEquals(names.filter((name) => !known.has(name)), [], expression);
    }
  });
});
