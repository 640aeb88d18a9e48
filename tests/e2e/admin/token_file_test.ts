/** Follows the log of a member that has generated its token, in a browser. */
import { assertEquals } from "@std/assert";
import { readFileSync } from "node:fs";
import { it } from "node:test";
import { defineMachine } from "@balsa/raft";
import { startMember } from "@balsa/raft/member";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import { freeAddress } from "../../support/ports.ts";
import {
  act,
  card,
  enterToken,
  NEEDS_BROWSER,
  useBrowser,
} from "../../support/e2e/browser.ts";

const { open } = useBrowser();

it(
  "the generated token allows changes on the dashboard",
  NEEDS_BROWSER,
  async () => {
    const listen = await freeAddress();
    let text = "";
    const add = (...args: unknown[]) => void (text += JSON.stringify(args));
    await using member = await startMember({
      id: 1,
      members: ["host-1:1"],
      storage: new MemoryStorage(),
      transport: new MemoryNetwork().transport(),
      machine: defineMachine({ state: {}, commands: {} })(),
      log: { info: add, warn: add, error: add },
      admin: { listen },
    });
    // Before its first entry, a member has nothing to take a snapshot of.
    await member.ready;
    await using page = await open(/http:\S+/.exec(text)?.[0] ?? "");
    const [, path = ""] = /one in (\S+)\. /.exec(text) ?? [];
    await enterToken(page, readFileSync(path, "utf8"));
    await act(page, 1, "Take snapshot");
    await card(page, 1).getByText(/^\d+ B$/).waitFor();
    assertEquals(page.url(), `http://${listen}/`);
  },
);
