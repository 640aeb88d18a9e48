/**
 * Checks the alerts and the Grafana dashboard against the metrics reference, which
 * `deno task fix` generates from a running server.
 */
import { assert, assertEquals } from "@std/assert";
import { readFile } from "node:fs/promises";
import { describe, it } from "node:test";

const FOLDER = "contrib/etcd/deploy/monitoring";
const PAGES = ["docs/reference/metrics.md", "contrib/etcd/docs/metrics.md"];

/** Reads the tables of metrics. */
async function documentedRows(): Promise<{ name: string; type: string }[]> {
  const texts = await Promise.all(PAGES.map((page) => readFile(page, "utf8")));
  return [...texts.join("").matchAll(/^\| `(\w+)` +\| (\w+) /gm)]
    .map(([, name = "", type = ""]) => ({ name, type }));
}

/** Returns the metrics that a PromQL expression reads. */
function metricsIn(expression: string): string[] {
  const names = expression
    .replace(
      /"[^"]*"|\{[^}]*\}|\[[^\]]*\]|\b(by|without|(unless )?on) *\([^)]*\)|\b(and|group_left)\b/g,
      " ",
    )
    // A name in front of a parenthesis is a function.
    .match(/\b[a-z_]\w*\b(?! *\()/gi);
  return (names ?? []).map((name) => name.replace(/_(bucket|sum|count)$/, ""));
}

describe(FOLDER, () => {
  it("has a dashboard that does not present stale values as current", async () => {
    const dashboard = await readFile(`${FOLDER}/dashboard.json`, "utf8");
    const { panels }: {
      panels: { type: string; title: string; targets: { instant?: true }[] }[];
    } = JSON.parse(dashboard);
    const single = panels.filter(({ type }) => type === "stat");
    assert(single.length > 0);
    for (const { targets, title } of single) {
      assert(targets.every(({ instant }) => instant === true), title);
    }
  });

  it("reads only metrics that the server exports", async () => {
    const rules = await readFile("docs/deployment/alerts.yml", "utf8");
    const rule = /^ +expr: (?:\|\n((?: {10}.*\n)+)|(.*)\n)/gm;
    const alerts = [...rules.matchAll(rule)]
      .map(([, block, line]) => block ?? line ?? "");
    const dashboard = await readFile(`${FOLDER}/dashboard.json`, "utf8");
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
