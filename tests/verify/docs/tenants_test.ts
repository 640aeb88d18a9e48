/** Follows the guide to a service for many tenants with three processes. */
import { readFileSync, writeFileSync } from "node:fs";
import { after, before, describe, it } from "node:test";
import { assertEquals, assertMatch } from "@std/assert";
import { bundle, bundleOf, run } from "../../../tools/programs.ts";
import { freePorts } from "../../support/ports.ts";
import { present } from "../../support/present.ts";
import { until } from "../../support/waiting.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { NEEDS_BROWSER, useBrowser } from "../../support/e2e/browser.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import { commandFor } from "../../support/e2e/runtimes.ts";
import {
  tutorialFile,
  tutorialSettings,
} from "../../support/e2e/docs/tutorial.ts";

const PAGE = "docs/guides/tenants.md";
const FILES = ["machine", "work", "service", "use_live", "client"];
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

  /** Moves the guide's addresses to this test's ports. */
  function localize(text: string): string {
    const { port } = receiver.addr;
    return text
      .replace(/\b800([123])\b/g, (_, id) => `${ports[id - 1]}`)
      .replace(/\b700([123])\b/g, (_, id) => `${ports[id - 1 + 3]}`)
      .replace("https://hooks.example/rpc", `${url(1)}/rpc`)
      .replace(/https:\/\/(\w+)\.example\/hook/g, `http://127.0.0.1:${port}/$1`)
      .replace('"react"', '"hono/jsx/dom"')
      .replaceAll("npx balsa", BALSA);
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

  /** Runs the guide's shell commands that contain `text`. */
  function follow(text: string, env = {}): Promise<string> {
    const lines = readFileSync(PAGE, "utf8").split("\n")
      .filter((line) =>
        /^(npx|curl|printf) /.test(line) && line.includes(text)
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
    for (const name of FILES) {
      save(`${name}.ts`, tutorialFile(`${name}.ts`, PAGE));
    }
    save("view.js", VIEW);
    save(".env", tutorialSettings());
    await follow("LOGIN_SECRET");
    run(Deno.execPath(), [
      "check",
      "-q",
      "-c",
      CONFIG,
      `${directory}/service.ts`,
    ]);
    for (const id of [1, 2, 3]) {
      const member = new TestProcess([
        ...commandFor("deno", "--config", CONFIG, "--env-file=.env"),
        ...localize(`service.ts 127.0.0.1 700${id} 800${id}`).split(" "),
      ], { cwd: directory });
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

      await shell(`npx balsa call publish '"secret"' --caller bolt/bo
      npx balsa call publish '"order 18"' --caller acme/ada`);
      await see("order 18,order 17 is paid");

      const key = `'["acme","ada"]'`;
      const row = await shell(`npx balsa data users --key ${key}`);
      const etag = present(/--expect=(\S+)/.exec(row)?.[1]);
      await shell(`npx balsa row delete users ${key} --expect ${etag}`);
      await see("unknownUser");
      await page.close();
    },
  );
});
