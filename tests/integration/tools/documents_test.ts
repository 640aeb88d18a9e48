import { globSync, readFileSync } from "node:fs";
import { readdir } from "node:fs/promises";
import { dirname, join } from "node:path/posix";
import { describe, it } from "node:test";
import { assert, assertEquals, assertExists } from "@std/assert";
import { listPublishedDocuments } from "../../../tools/packages.ts";

interface Config {
  readonly [key: string]: unknown;
}

async function readConfig(path: string): Promise<Config> {
  return JSON.parse(await Deno.readTextFile(path));
}

/** Returns the paths of all Markdown files that describe the project. */
async function documents(): Promise<string[]> {
  const paths = await readdir(".");
  for (const folder of ["docs", "examples", "bench", "contrib"]) {
    const names = await readdir(folder, { recursive: true });
    paths.push(...names.map((name) => `${folder}/${name}`));
  }
  return paths.filter((path) => path.endsWith(".md"));
}

/** Returns the links in a Markdown text that do not lead to another site. */
function localLinks(text: string): string[] {
  return [...text.matchAll(/\]\((?!https?:)([^)]+)\)/g)]
    .map((match) => match[1] ?? "");
}

/** Returns the anchors of a Markdown text, as GitHub creates them. */
function anchorsOf(text: string): Set<string> {
  const prose = text.replace(/^```.*?^```/gms, "");
  const headings = [...prose.matchAll(/^#+ (.*)$/gm)].map(([, title = ""]) =>
    title.toLowerCase().replace(/[^\p{L}\p{N}\s_-]/gu, "").replaceAll(" ", "-")
  );
  const ids = [...prose.matchAll(/<a id="([^"]+)">/g)].map(([, id = ""]) => id);
  return new Set([...headings, ...ids]);
}

/**
 * Returns true if a link in `document` leads to an existing file and heading.
 */
async function leadsSomewhere(
  document: string,
  link: string,
): Promise<boolean> {
  const [path = "", anchor] = link.split("#");
  const folder = document.slice(0, document.lastIndexOf("/") + 1);
  const target = path === "" ? document : folder + path;
  const info = await Deno.stat(target).catch(() => null);
  if (info === null) return false;
  return anchor === undefined ||
    anchorsOf(await Deno.readTextFile(target)).has(anchor);
}

for (const path of ["README.md", "docs/getting-started/quick-start.md"]) {
  it(`${path} contains a copy of examples/counter.ts`, async () => {
    const page = await Deno.readTextFile(path);
    const block = /```ts ignore\n(?<code>.*?)```/s.exec(page)?.groups?.["code"];
    assertExists(block);
    assertEquals(block, await Deno.readTextFile("examples/counter.ts"));
  });
}

describe("docs/reference/entry-points.md", () => {
  it("lists exactly the exports of the package", async () => {
    const page = await Deno.readTextFile("docs/reference/entry-points.md");
    const named = [...page.matchAll(/^\| `(@balsa\/raft[^`]*)`/gm)]
      .map((match) => match[1] ?? "");
    const { exports } = await readConfig("deno.json");
    const wanted = Object.keys(exports ?? {})
      .map((path) => path.replace(".", "@balsa/raft"));
    assertEquals(named.sort(), wanted.sort());
  });
});

describe("docs/deployment/monitoring.md", () => {
  it("lists exactly the codes of Problem", async () => {
    const page = await Deno.readTextFile("docs/deployment/monitoring.md");
    const section = page.split(/^## /m).find((it) => it.startsWith("Problems"));
    const source = await Deno.readTextFile("src/contracts/problems.ts");
    const codes = source.match(/(?<=\| ")\w+/g);
    assertExists(codes);
    assertEquals(section?.match(/(?<=^\| `)\w+/gm)?.sort(), codes.sort());
  });
});

describe("the documents", () => {
  it("mention only tasks that exist", async () => {
    const { tasks } = await readConfig("deno.json");
    const { tasks: etcdTasks } = await readConfig("contrib/etcd/deno.json");
    const texts = await Promise.all(
      (await documents()).map((path) => Deno.readTextFile(path)),
    );
    const mentions = texts.flatMap((text) => [
      ...text.matchAll(/deno(?:@[\d.]+)? task (--cwd \S+ )?([\w:]+)/g),
    ]);
    assert(mentions.length > 0);
    const unknown = mentions
      .filter(([, cwd, name = ""]) =>
        !(name in Object(cwd ? etcdTasks : tasks))
      )
      .map(([mention]) => mention);
    assertEquals(unknown, []);
  });

  it("contain only links to existing files and headings", async () => {
    const broken: string[] = [];
    for (const path of await documents()) {
      for (const link of localLinks(await Deno.readTextFile(path))) {
        if (!await leadsSomewhere(path, link)) broken.push(`${path}: ${link}`);
      }
    }
    assertEquals(broken, []);
  });
});

describe("the code in the guides", () => {
  const read = (page: string) => readFileSync(page, "utf8");
  const imports = /(?<= from ")(?!node:)(?:@[\w-]+\/)?\w[\w-]*/g;

  for (const tab of ["Deno", "Bun", "npm"]) {
    it(`imports only what its page or its prerequisites install with ${tab}`, () => {
      const missing = globSync("docs/*/*.md").flatMap((page) => {
        const pages = [page, "docs/getting-started/quick-start.md"];
        if (read(page).includes("service.md#set-up-the-project")) {
          pages.push("docs/getting-started/service.md");
        }
        const installed = pages
          .flatMap((path) => read(path).split("```"))
          .filter((block) => block.startsWith(`sh [${tab}]`))
          .flatMap((block) => block.split(/\s/))
          .map((word) => word.replace(/.*balsa-raft-.*/, "@balsa/raft"))
          .map((word) => word.replace(/^(?:npm|jsr):|@[\d.]+$/g, ""));
        const code = read(page).match(/^```[jt]s\b.*?^```/gms)
          ?.filter((block) => tab === "npm" || !/^.* \[Node\]\n/.test(block))
          .join("");
        return (code?.match(imports) ?? [])
          .filter((name) => !installed.includes(name))
          .map((name) => `${page}: ${name}`);
      });
      assertEquals(missing, []);
    });
  }

  it("needs no Node adapter on Deno or Bun", () => {
    const pages = globSync("docs/*/*.md")
      .filter((page) => /^(?:deno|bun) add .*node-server/m.test(read(page)));
    assertEquals(pages, []);
  });
});

describe("the published package", () => {
  const published = listPublishedDocuments();

  it("contains every file that its documents link to", () => {
    const pages = published.filter((path) => path.endsWith(".md"));
    const dead = pages.flatMap((page) =>
      localLinks(readFileSync(page, "utf8"))
        .filter((link) => !link.startsWith("#"))
        .map((link) => join(dirname(page), link.replace(/#.*/, "")))
        .filter((target) => !published.includes(target))
        .map((target) => `${page}: ${target}`)
    );
    assertEquals(dead, []);
  });

  it("contains every page that a comment or message refers to", async () => {
    const dead: string[] = [];
    const sources = globSync("{src,storage,transports,examples}/**/*.ts");
    for (const source of ["mod.ts", ...sources]) {
      const links = (await Deno.readTextFile(source))
        .matchAll(/\b(docs\/[\w/-]+\.md)(?:#[\w-]+)?/g);
      for (const [link, page = ""] of links) {
        if (!published.includes(page) || !await leadsSomewhere("", link)) {
          dead.push(`${source}: ${link}`);
        }
      }
    }
    assertEquals(dead, []);
  });
});
