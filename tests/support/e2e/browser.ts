/** Starts a real browser, and drives the dashboard in it. */
import { after, before } from "node:test";
import { assert, assertEquals } from "@std/assert";
import {
  type Browser,
  chromium,
  type Locator,
  type Page,
} from "playwright-core";
import { present } from "../present.ts";
import { findBrowser, requires } from "../requires.ts";
import { sleep } from "../waiting.ts";

/** The options of every test that opens a page. */
export const NEEDS_BROWSER = requires("browser");

const WAIT_TIMEOUT_MS = 60_000;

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
    const executablePath = findBrowser();
    if (executablePath) browser = await chromium.launch({ executablePath });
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

/** Answers the dialog that asks for a token. */
export async function enterToken(page: Page, token: string): Promise<void> {
  await page.locator("#token input").fill(token);
  await confirm(page);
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
  await submit(page);
  await finish(page);
}

/** Confirms the dialog once. */
export async function submit(page: Page): Promise<void> {
  await page.getByRole("dialog").waitFor();
  const consent = page.getByLabel("Yes, do this");
  if (await consent.isVisible()) await consent.check();
  await page.locator("#confirm").click();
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
