/** Starts a real browser, and drives the dashboard in it. */
import { after, before } from "node:test";
import { assert, assertEquals } from "@std/assert";
import {
  type Browser,
  chromium,
  type Locator,
  type Page,
} from "playwright-core";
import { cachePath } from "../../../tools/programs.ts";
import { present } from "../present.ts";
import { findBrowser, requires } from "../requires.ts";
import { sleep } from "../waiting.ts";

/** The options of every test that opens a page. */
export const NEEDS_BROWSER = requires("browser");

const WAIT_TIMEOUT_MS = 60_000;
const VERSION = "153.0.0";
/** By default, the package would reuse another user's copy in `/tmp`. */
const FOLDER = cachePath(`chromium-${VERSION}`);
/** Installs Chromium from the npm registry, and prints its path. */
const INSTALL = `
import chromium from "npm:@sparticuz/chromium@${VERSION}";
console.log(await chromium.executablePath());`;

/**
 * Starts the browser in `TEST_BROWSER`, or an installed one. If there is none,
 * installs Chromium, which works on Linux for x64.
 *
 * @throws {Error} If this is impossible, so that the tests fail.
 */
async function startBrowser(): Promise<Browser> {
  const found = findBrowser();
  const args = ["--no-sandbox"];
  if (found !== undefined) {
    return await chromium.launch({ executablePath: found, args });
  }
  const executablePath = await installBrowser();
  const env = {
    ...Deno.env.toObject(),
    LD_LIBRARY_PATH: `${FOLDER}/al2023/lib`,
  };
  return await chromium.launch({ executablePath, args, env });
}

/** Returns the path of the executable. */
async function installBrowser(): Promise<string> {
  // Test files run in parallel, and the package mistakes a half-written
  // executable for a finished one. This source file serves as the lock.
  using lock = await Deno.open(new URL(import.meta.url));
  await lock.lock(true);
  await Deno.mkdir(FOLDER, { recursive: true });
  const { stdout, stderr, success } = await new Deno.Command(Deno.execPath(), {
    args: ["eval", "--no-lock", INSTALL],
    // On Lambda, the package also installs the libraries.
    env: { AWS_EXECUTION_ENV: "AWS_Lambda_nodejs22.x", TMPDIR: FOLDER },
  }).output();
  if (success) return new TextDecoder().decode(stdout).trim();
  throw new Error(
    `Cannot find a browser: install Chromium, or set TEST_BROWSER to its path. ${
      new TextDecoder().decode(stderr)
    }`,
  );
}

/** A browser that runs during the tests of one file. */
export interface TestBrowser {
  readonly browser: () => Browser;
  /** Opens a page. The file fails if the browser reports an error on it. */
  readonly open: (url: string) => Promise<Page>;
}

/** Starts a browser before the tests of the file, and closes it after them. */
export function useBrowser(): TestBrowser {
  let browser: Browser | undefined;
  const errors: string[] = [];
  before(async () => {
    if (!NEEDS_BROWSER.skip) browser = await startBrowser();
  });
  after(async () => {
    await browser?.close();
    assertEquals(errors, []);
  });
  return {
    browser: () => present(browser),
    async open(url) {
      const page = await present(browser).newPage();
      page.setDefaultTimeout(WAIT_TIMEOUT_MS);
      page.on("pageerror", (error) => errors.push(error.message));
      await page.goto(url);
      return page;
    },
  };
}

/** Waits until the page shows this health summary. */
export async function verdict(
  page: Page,
  name: string | RegExp,
): Promise<void> {
  await page.getByRole("heading", { level: 1, name, exact: true }).waitFor();
}

/** Returns the part of the page that shows a member. */
export function card(page: Page, id: number): Locator {
  const heading = page.getByRole("heading", { name: `Member ${id}` });
  return page.getByRole("listitem").filter({ has: heading });
}

/** Chooses an action on a member, and confirms it. */
export async function act(
  page: Page,
  id: number,
  label: string,
): Promise<void> {
  const isOpen = await card(page, id).locator("details[open]").count() > 0;
  if (!isOpen) await card(page, id).getByText(`Change member ${id}`).click();
  await card(page, id).getByRole("button", { name: label }).click();
  await confirm(page);
}

/** Confirms the dialog and waits until its action has succeeded. */
export async function confirm(page: Page): Promise<void> {
  await page.locator("#confirm").click();
  await finish(page);
}

/**
 * Waits until the dialog's action succeeds, and retries it if it fails because
 * of a leader change or a stale configuration on the page.
 */
export async function finish(page: Page): Promise<void> {
  const deadline = performance.now() + WAIT_TIMEOUT_MS;
  const failed = page.locator("#confirm:enabled");
  while (await page.getByRole("dialog").isVisible()) {
    const outcome = await page.locator("#outcome").textContent();
    assert(performance.now() < deadline, `${outcome}`);
    if (await failed.isVisible()) await failed.click();
    await sleep(100);
  }
}
