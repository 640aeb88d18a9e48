/** Follows the README of examples/webhooks with three processes, and shows the hook of the guide to live queries. */
import { readFileSync, writeFileSync } from "node:fs";
import { after, before, describe, it } from "node:test";
import { assertEquals, assertMatch } from "@std/assert";
import { bundle, bundleOf } from "../../../tools/programs.ts";
import { freePorts } from "../../support/ports.ts";
import { present } from "../../support/present.ts";
import { until } from "../../support/waiting.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { NEEDS_BROWSER, useBrowser } from "../../support/e2e/browser.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import { commandFor } from "../../support/e2e/runtimes.ts";
import { tutorialFile } from "../../support/e2e/docs/tutorial.ts";

const PAGE = "examples/webhooks/README.md";
const GUIDE = "docs/guides/live-queries.md";
const SERVICE = Deno.realPathSync("examples/webhooks/service.ts");
/** With this configuration, the program imports the library's sources. */
const CONFIG = Deno.realPathSync("deno.json");
const BALSA = commandFor("deno", bundleOf("src/cli/main.ts")).join(" ");
const POLLING = { limitMs: 60_000, everyMs: 50 };

/** A component that uses the guide's hook, on Hono's implementation of React. */
const VIEW = `
import { createElement, render } from "hono/jsx/dom";
import { useDeliveries } from "./client.ts";

function Sent() {
  const { error, value } = useDeliveries("sent");
  return createElement("p", {}, error?.code ?? value?.entries.map(([, it]) => it.body).join());
}
render(createElement(Sent, {}), document.body);`;

const { open } = useBrowser();

describe(`the program in ${PAGE}`, () => {
  const directory = temporaryDirectory();
  const members: TestProcess[] = [];
  const mails: string[] = [];
  const received: string[] = [];
  let ports: readonly number[] = [];
  let receiver: Deno.HttpServer<Deno.NetAddr>;

  const url = (id: number) => `http://127.0.0.1:${ports[id - 1]}`;
  const token = () => present(mails[0]?.split("#")[1]);

  /** Moves the documented addresses to this test's ports. */
  function localize(text: string): string {
    const { port } = receiver.addr;
    return text
      .replace(/\b806([123])\b/g, (_, id) => `${ports[id - 1]}`)
      .replace(/\b706([123])\b/g, (_, id) => `${ports[id - 1 + 3]}`)
      .replace("https://hooks.example/rpc", `${url(1)}/rpc`)
      .replace(/https:\/\/(\w+)\.example\/hook/g, `http://127.0.0.1:${port}/$1`)
      .replace('"react"', '"hono/jsx/dom"')
      .replaceAll("deno task balsa", BALSA);
  }

  async function shell(script: string, env = {}): Promise<string> {
    const { code, err, out } = await new TestProcess(
      ["sh", "-ec", localize(script)],
      {
        cwd: directory,
        env: {
          BALSA_ENDPOINT: `${url(1)}/admin`,
          BALSA_TOKEN: "local-token",
          ...env,
        },
      },
    ).end();
    assertEquals(code, 0, err);
    return out;
  }

  /** Runs the README's shell commands that contain `text`. */
  function follow(text: string, env = {}): Promise<string> {
    const lines = readFileSync(PAGE, "utf8").split("\n")
      .filter((line) =>
        /^(deno|curl|printf) /.test(line) && line.includes(text)
      );
    present(lines[0]);
    return shell(lines.join("\n"), env);
  }

  before(async () => {
    ports = await freePorts(6);
    const options = { hostname: "127.0.0.1", port: 0, onListen() {} };
    receiver = Deno.serve(options, async (request) => {
      received.push(`${new URL(request.url).pathname} ${await request.text()}`);
      return new Response();
    });
    const save = (name: string, text: string) =>
      writeFileSync(`${directory}/${name}`, localize(text));
    for (const name of ["use_live", "client"]) {
      save(`${name}.ts`, tutorialFile(`${name}.ts`, GUIDE));
    }
    save("view.js", VIEW);
    const env = {
      MEMBERS: localize("127.0.0.1:7061,127.0.0.1:7062,127.0.0.1:7063"),
      RAFT_SECRET: crypto.randomUUID(),
      ADMIN_TOKEN: "local-token",
      LOGIN_SECRET: crypto.randomUUID(),
    };
    for (const id of [1, 2, 3]) {
      const member = new TestProcess([
        ...commandFor("deno", "--config", CONFIG),
        SERVICE,
        ...localize(`127.0.0.1 706${id} 806${id}`).split(" "),
      ], { cwd: directory, env });
      member.onLine("out", (line) => mails.push(line));
      members.push(member);
    }
    for (const id of [1, 2, 3]) {
      const isReady = () =>
        fetch(`${url(id)}/admin/readyz`, { method: "HEAD" })
          .then(({ ok }) => ok, () => false);
      await until(isReady, { what: `see member ${id} ready`, ...POLLING });
    }
  });

  after(async () => {
    for (const member of members) await member.signal("SIGKILL");
    await receiver.shutdown();
  });

  it("mails a link, and delivers the event of the user who has its token", async () => {
    await follow("call set");
    await follow('"name":"logIn"');
    await until(() => mails.length > 0, { what: "get the link", ...POLLING });
    assertMatch(present(mails[0]), /^To ada@example\.com: /);

    for (const TOKEN of ["", "acme/ada", token().replace(/[^.]+$/, "")]) {
      assertMatch(await follow('"name":"publish"', { TOKEN }), /"forbidden"/);
    }
    await follow('"name":"publish"', { TOKEN: token() });

    await until(() => received.length > 0, { what: "deliver", ...POLLING });
    assertEquals(received[0], "/acme order 17 is paid");
  });

  it("shows an operator what each user sees", async () => {
    await until(
      async () => (await follow("--caller acme/ada")).includes("order 17"),
      { what: "list the delivery", ...POLLING },
    );
    assertEquals(JSON.parse(await follow("--caller bolt/bo")), { entries: [] });
  });

  it(
    "renders a live view until its user is deleted",
    NEEDS_BROWSER,
    async () => {
      const script = `${directory}/view.bundle.js`;
      bundle(`--config=${CONFIG}`, "-o", script, `${directory}/view.js`);
      // Any document will do that has the origin of the member.
      const page = await open(`${url(1)}/missing#${token()}`);
      await page.addScriptTag({ path: script, type: "module" });
      const see = (text: string) =>
        page.getByText(text, { exact: true }).waitFor();
      await see("order 17 is paid");

      await shell(`deno task balsa call publish '"secret"' --caller bolt/bo
      deno task balsa call publish '"order 18"' --caller acme/ada`);
      await see("order 18,order 17 is paid");

      const key = `'["acme","ada"]'`;
      const row = await shell(`deno task balsa data users --key ${key}`);
      const etag = present(/--expect=(\S+)/.exec(row)?.[1]);
      await shell(`deno task balsa row delete users ${key} --expect ${etag}`);
      await see("unknownUser");
      await page.close();
    },
  );
});
