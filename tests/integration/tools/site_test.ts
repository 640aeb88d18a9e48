import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, describe, it } from "node:test";
import { assertEquals, assertThrows } from "@std/assert";
import { write } from "../../../tools/site/files.ts";
import { findBrokenLinks } from "../../../tools/site/links.ts";
import { sidebarOf } from "../../../tools/site/navigation.ts";

describe("findBrokenLinks", () => {
  const folder = mkdtempSync(join(tmpdir(), "balsa-site-"));
  after(() => rmSync(folder, { recursive: true }));

  it("reports missing files, missing anchors and external resources", () => {
    const good = ["a/#here", "/base/a/index.html", "https://example.com/"];
    const bad = ["b.html", "a/#gone", "#here", "/a/", "file:///mod.ts"];
    const script = "https://example.com/script.js";
    const links = [...good, ...bad].map((href) => `<a\nhref="${href}"></a>`);
    write(`${folder}/a/index.html`, '<h1 class="title" id="here"></h1>');
    write(`${folder}/index.html`, `${links}<script src="${script}"></script>`);
    assertEquals(
      findBrokenLinks(folder, "/base/"),
      [...bad, script].map((href) => `/base/index.html: ${href}`),
    );
  });
});

describe("sidebarOf", () => {
  const page = (name: string) => ({
    source: `docs/${name}.md`,
    title: name,
    link: `/${name}`,
  });

  it("puts a new page at the end of its section", () => {
    const sidebar = sidebarOf(["guides/added", "guides/tasks"].map(page));
    const guides = sidebar.find(({ text }) => text === "Build a service");
    assertEquals(guides?.items?.map(({ text }) => text), [
      "guides/tasks",
      "guides/added",
    ]);
  });

  it("lists a guide only in the section that names it", () => {
    const sections = sidebarOf([page("guides/sqlite")])
      .filter(({ items }) =>
        items?.some(({ text }) => text === "guides/sqlite")
      );
    assertEquals(sections.map(({ text }) => text), ["Other state machines"]);
  });

  it("refuses a page outside all sections", () => {
    assertThrows(() => sidebarOf([page("stray")]), Error, "docs/stray.md");
  });
});
