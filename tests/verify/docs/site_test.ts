/** Builds the documentation site, which checks its links, and reads it. */
import { existsSync } from "node:fs";
import { after, before, describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import type { Page } from "playwright-core";
import { buildSite } from "../../../tools/site/build.ts";
import { serveSite } from "../../../tools/site/serve.ts";
import { NEEDS_BROWSER, useBrowser } from "../../support/e2e/browser.ts";

const FOLDER = "dist/site-test";
/** Unlike `/`, this base reveals links that ignore it. */
const BASE = "/project/";

describe("The documentation site", () => {
  const { open } = useBrowser();
  let server: Deno.HttpServer<Deno.NetAddr> | undefined;

  before(async () => {
    await buildSite(FOLDER, {
      base: BASE,
      repository: "https://example.com/repo",
    });
    server = serveSite(FOLDER, BASE, 0);
  });
  after(() => server?.shutdown());

  /** Starts at the home page. Fails on console errors and external requests. */
  async function visit(read: (page: Page) => Promise<void>): Promise<void> {
    const home = `http://127.0.0.1:${server?.addr.port}${BASE}`;
    const problems: string[] = [];
    await using page = await open("about:blank");
    page.on("console", (message) => {
      if (message.type() === "error") problems.push(message.text());
    });
    page.on("request", (request) => {
      if (!request.url().startsWith(home)) problems.push(request.url());
    });
    await page.goto(home);
    // The buttons work only after Vue has mounted the page.
    await page.waitForFunction("document.querySelector('#app').__vue_app__");
    await read(page);
    assertEquals(problems, []);
  }

  const follow = (page: Page, name: string) =>
    page.getByRole("link", { name, exact: true }).first().click();

  for (const term of ["linearizable", "split brain"]) {
    it(`finds "${term}"`, NEEDS_BROWSER, () =>
      visit(async (page) => {
        await page.getByRole("button", { name: "Search" }).click();
        await page.getByRole("searchbox").fill(term);
        await page.getByRole("option").first().click();
        await page.locator(".VPDoc main").getByText(term).first().waitFor();
      }));
  }

  it(
    "links to the API reference, which links back",
    NEEDS_BROWSER,
    () =>
      visit(async (page) => {
        await follow(page, "API");
        await follow(page, "@balsa/raft/client");
        await page.waitForURL("**/api/raft/client/");
        await page.locator("#searchbar").fill("startMember");
        await page.locator("#searchResults").getByText("startMember", {
          exact: true,
        }).click();
        await page.locator(".usageContent")
          .getByText('import { startMember } from "@balsa/raft/member"')
          .waitFor();
        await follow(page, "Docs");
        await page.getByText("const newCounter = defineMachine").waitFor();
      }),
  );

  it(
    "fits API pages on a phone, and finds only symbols with a page",
    NEEDS_BROWSER,
    () =>
      visit(async (page) => {
        const api = `${page.url()}api/`;
        await page.setViewportSize({ width: 375, height: 800 });
        for (const path of ["raft/", "raft/member/~/startMember.html"]) {
          await page.goto(api + path);
          assertEquals(await page.evaluate("document.body.scrollWidth"), 375);
        }
        const urls = await page.evaluate<string[]>(
          "DENO_DOC_SEARCH_INDEX.nodes.map(({ url }) => url)",
        );
        assertEquals(
          urls.filter((url) => !existsSync(`${FOLDER}/api/${url}`)),
          [],
        );
      }),
  );

  it(
    "follows the system's theme until the reader chooses one",
    NEEDS_BROWSER,
    () =>
      visit(async (page) => {
        await page.goto(`${page.url()}api/raft/member/`);
        await page.emulateMedia({ colorScheme: "dark" });
        await page.reload();
        assertEquals(await page.locator("html.dark").count(), 1);
        await page.getByLabel("Toggle dark mode").click();
        await follow(page, "Docs");
        await page.locator("html:not(.dark) .VPHero").waitFor();
      }),
  );

  it("links to the playground", NEEDS_BROWSER, () =>
    visit(async (page) => {
      await follow(page, "Playground");
      await page.waitForURL(/\/playground\//);
      await page.getByRole("slider").first().waitFor();
    }));
});
