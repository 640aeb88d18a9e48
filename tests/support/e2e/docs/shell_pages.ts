/**
 * Runs the shell commands of documentation pages on real members, and compares
 * their output with the pages. With `BALSA_UPDATE=1`, writes the real output into
 * the pages where it differs.
 *
 * @module
 */
import { after, before, describe, it } from "node:test";
import { assertEquals, fail } from "@std/assert";
import { bundleOf } from "../../../../tools/programs.ts";
import { freeRange } from "../../ports.ts";
import { type Prerequisite, requires } from "../../requires.ts";
import { sleep } from "../../waiting.ts";
import { temporaryDirectory } from "../../temporary_directory.ts";

/** The pages to test, and what their commands need. */
export interface PageOptions {
  readonly pages: readonly string[];
  /** For each section with commands, the shell commands that set it up. */
  readonly situations: Readonly<Record<string, string>>;
  /** For some sections, shell commands that must succeed after the last block. */
  readonly outcomes?: Readonly<Record<string, string>>;
  /** Rewrites the situations and blocks for a service other than the pages'. */
  readonly adapt?: (code: string) => string;
  /** Sections that use the same members, one section after the other. */
  readonly shared?: readonly string[];
  /** Shell code that adds to the functions of operator.sh. */
  readonly prelude?: string;
  /** What the commands need besides curl and OpenSSL. */
  readonly needs?: readonly Prerequisite[];
}

const ROOT = Deno.cwd();
const PROGRAMS = {
  ORDERS: shellCommandOf("tests/support/e2e/docs/orders.ts"),
  BALSA: shellCommandOf("src/cli/main.ts"),
};

/** Returns the shell command that starts a program from any directory. */
export function shellCommandOf(source: string): string {
  const deno = `${Deno.execPath()} run -A --config ${ROOT}/deno.json`;
  return `${deno} ${bundleOf(source)}`;
}

/** Number of sites that run at the same time. */
const PARALLEL_COUNT = 4;
/** A block that runs longer than this is considered hung. */
const WAIT_TIMEOUT_MS = 300_000;
/** How long the expected output may take to appear. */
const CHANGE_MS = 30_000;

/**
 * The addresses of server N. The pages spread the servers over a network, while
 * operator.sh appends N to a loopback prefix. Each site maps both to free ports.
 */
const ADDRESSES = [
  { subnet: "10.0.0.", port: 8000, loopback: "127.0.0.1:800" },
  { subnet: "10.0.0.", port: 2379, loopback: "127.0.0.1:810" },
  { subnet: "10.0.0.", port: 9000, loopback: "127.0.0.1:900" },
  { subnet: "10.0.1.", port: 9000, loopback: "127.0.0.1:910" },
] as const;
const PORT_COUNT = 10 * ADDRESSES.length;

/** Commands that only read, so that the test can repeat them. */
const READS = /^balsa (explain|list|members|restart-plan)[^;]*$/;

/** Values that differ between runs. */
const VARYING: readonly RegExp[] = [
  // Times, also in the names of files.
  /\d{4}-\d\d-\d\dT[\d:.]+Z|\d{8}T\d{9}/g,
  // Storage ids and checksums.
  /\b[0-9a-f]{32,64}\b/g,
  // Sizes, durations and counts.
  /\b[\d.]+ (?:(?:[KM]i)?B|bytes|ms|s|frames|records|entries)\b/g,
  // Terms, and positions in the log and in files.
  /(?<=\b(?:term|vote|commit|entry|entries|configuration|frame|to|from|offset|at|version) +)\d+/g,
  /(?<=\.wal:)\d+|\d{16}(?=\.wal)/g,
  // A member does not vote if the others elect a leader before it connects.
  /(?<=\bvote )none/g,
];

/** A code block of a page. */
interface Block {
  readonly page: string;
  /**
   * `sh` for commands, `text` for the output of the preceding commands, or
   * `log` for lines in the log of a member.
   */
  readonly language: string;
  /** The code without its indentation. */
  readonly code: string;
  readonly indent: string;
  /** Position of the code on the page. */
  readonly start: number;
  readonly end: number;
}

/** Returns the blocks of each section that has any. */
function sectionsOf(page: string): Map<string, Block[]> {
  const sections = new Map<string, Block[]>();
  let title = "";
  const part = /^##? ([^\n]*)$|^( *)```(\w*|sh \[\w+\])\n(.*?)^ *```$/gms;
  for (const match of Deno.readTextFileSync(page).matchAll(part)) {
    const [whole, heading, indent = "", language = "", code = ""] = match;
    if (heading !== undefined) {
      title = heading;
      continue;
    }
    // `deno task check` runs these.
    if (language === "ts") continue;
    // documents_test.ts checks the install tabs.
    if (language.startsWith("sh [")) continue;
    const end = match.index + whole.lastIndexOf("\n") + 1;
    sections.set(title, [...sections.get(title) ?? [], {
      page,
      language,
      code: code.replaceAll(new RegExp(`^${indent}`, "gm"), "").trimEnd(),
      indent,
      start: end - code.length,
      end,
    }]);
  }
  return sections;
}

/** Replaces all values that differ between runs. */
function settle(text: string): string {
  return VARYING.reduce((rest, value) => rest.replace(value, "#"), text);
}

/**
 * Returns true if the output is as shown. `…` stands for any text. With the
 * flag `m`, the output may contain further lines before and after the shown
 * text.
 */
function isShown(shown: string, output: string, flags: "m" | "s"): boolean {
  const parts = settle(shown).split("…")
    .map((part) => part.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"));
  return new RegExp(`^${parts.join(".*")}$`, flags).test(settle(output));
}

/** The servers and the members of one or several sections. */
class Site {
  readonly #directory = temporaryDirectory();
  readonly #alive: Deno.FsFile;
  readonly #prelude: string;
  /** The real prefixes of {@linkcode ADDRESSES}. */
  readonly #local: readonly string[];

  /** Uses {@linkcode PORT_COUNT} ports. The first one ends with 0. */
  constructor(firstPort: number, prelude: string) {
    this.#prelude = prelude;
    this.#local = ADDRESSES.map((_, at) => `127.0.0.1:${firstPort / 10 + at}`);
    const pipe = `${this.#directory}/alive`;
    new Deno.Command("mkfifo", { args: [pipe] }).outputSync();
    this.#alive = Deno.openSync(pipe, { read: true, write: true });
  }

  /** Runs commands. Returns the exit code and the output. */
  async run(commands: string): Promise<readonly [number, string]> {
    const operator = await Deno.readTextFile(
      "tests/support/e2e/docs/operator.sh",
    );
    // orders.ts listens on loopback, without the TLS that a network needs.
    let code = `${operator}\n${this.#prelude}\n${
      commands.replaceAll("https://10.", "http://10.").replace(
        // Each run has its own storage ids.
        /(force-new-cluster (\S+)[^;]*?--storage-id) [0-9a-f]{32}/,
        "$1 $(storage_id $2)",
      )
    }`;
    for (const [at, { loopback, port, subnet }] of ADDRESSES.entries()) {
      const shown = new RegExp(`${subnet}(\\d|\\$n):${port}`, "g");
      code = code.replace(shown, `${loopback}$1`).replaceAll(
        loopback,
        this.#local[at] ?? "",
      );
    }
    const ended = await new Deno.Command("sh", {
      args: ["-ec", code],
      cwd: this.#directory,
      env: {
        ROOT,
        ...PROGRAMS,
        BALSA_DRAIN: "0",
        NO_COLOR: "1",
        no_proxy: "127.0.0.1",
      },
      signal: AbortSignal.timeout(WAIT_TIMEOUT_MS),
    }).output();
    // Write addresses and paths as the page does.
    let output = new TextDecoder().decode(ended.stdout).trimEnd()
      .replaceAll(`${this.#directory}/`, "");
    for (const [at, { port, subnet }] of ADDRESSES.entries()) {
      const real = new RegExp(`${this.#local[at]}(\\d)`, "g");
      output = output.replace(real, `${subnet}$1:${port}`);
    }
    return [ended.code, output];
  }

  /** Runs commands that must succeed. Returns their output. */
  async succeed(commands: string): Promise<string> {
    const [code, output] = await this.run(commands);
    if (code !== 0) fail(`${commands}\n${output}\n${await this.logs()}`);
    return output;
  }

  /** Returns the logs of all members, without timestamps and levels. */
  async logs(): Promise<string> {
    const [, logs] = await this.run("tail -n +1 logs/*");
    return logs.replace(/^\S+ balsa \w+: /gm, "");
  }

  /** Kills all members and removes their data. */
  async end(): Promise<void> {
    await this.run('for log in logs/*; do end KILL "$log"; done');
    this.#alive.close();
    await Deno.remove(this.#directory, { recursive: true });
  }
}

/** Calls `use` with a function that runs commands, which must succeed. */
export async function withSite(
  prelude: string,
  use: (run: (commands: string) => Promise<string>) => Promise<void>,
): Promise<void> {
  const first = await freeRange(2 * PORT_COUNT);
  const site = new Site(Math.ceil(first / 10) * 10, prelude);
  try {
    await use((commands) => site.succeed(commands));
  } finally {
    await site.end();
  }
}

/** Declares a suite with one test for each site. */
export function describePages(name: string, options: PageOptions): void {
  describe(name, () => declareTests(options));
}

function declareTests(options: PageOptions): void {
  const { needs = [], pages, prelude = "", shared = [], situations } = options;
  const { adapt = (code) => code, outcomes = {} } = options;
  const found = pages.flatMap((page) => [...sectionsOf(page)])
    // A section that only shows a manifest has no commands.
    .filter(([, blocks]) => blocks.some(({ language }) => language !== "yaml"));
  const sections = new Map(found);
  // The output of another service does not belong on the pages.
  const isUpdate = Deno.env.get("BALSA_UPDATE") === "1" && !options.adapt;
  const updates: { readonly block: Block; readonly output: string }[] = [];
  /** The sections of each site. */
  const sites = [
    shared,
    ...Object.keys(situations).filter((title) => !shared.includes(title))
      .map((title) => [title]),
  ].filter((titles) => titles.length > 0);
  // The scripts rely on GNU sed and grep, and `full_disk` mounts a file system.
  const prerequisites = sites.map((titles) =>
    titles.some((title) => situations[title]?.includes("full_disk"))
      ? requires("linux", "curl", "openssl", "user namespaces", ...needs)
      : requires("linux", "curl", "openssl", ...needs)
  );
  /** For each site, the error of the failed section, or `undefined`. */
  const results: Promise<unknown>[] = [];

  async function runSite(
    titles: readonly string[],
    firstPort: number,
  ): Promise<void> {
    const site = new Site(firstPort, prelude);
    try {
      for (const title of titles) await runSection(site, title);
    } finally {
      await site.end();
    }
  }

  /** Sets up a section, and runs its blocks in order. */
  async function runSection(site: Site, title: string): Promise<void> {
    await site.succeed(adapt(situations[title] ?? ""));
    const blocks = (sections.get(title) ?? [])
      .map((block) => ({ ...block, code: adapt(block.code) }));
    for (const [at, block] of blocks.entries()) {
      const next = blocks[at + 1];
      if (block.language === "log") {
        await findInLogs(site, block.code);
      } else if (block.language === "sh") {
        const shown = next?.language === "text" ? next : undefined;
        await runCommands(site, block.code, shown);
      } else if (blocks[at - 1]?.language !== "sh") {
        fail(`Cannot run this block:\n${block.code}`);
      }
    }
    await site.succeed(outcomes[title] ?? "");
  }

  /**
   * Runs the commands of a block and compares their output. Commands without
   * `shown` must succeed. Commands that only read are retried until they print
   * what the page shows.
   */
  async function runCommands(site: Site, commands: string, shown?: Block) {
    const deadline = performance.now() + (READS.test(commands) ? CHANGE_MS : 0);
    for (;;) {
      const [code, output] = await site.run(commands);
      if (shown === undefined ? code === 0 : isShown(shown.code, output, "s")) {
        return;
      }
      if (performance.now() < deadline) {
        // On a busy host, another member can win an election at any time.
        const leader = /^(\d+) +leader /m.exec(shown?.code ?? "")?.[1];
        if (leader !== undefined) await site.run(`offer_leadership ${leader}`);
        await sleep(500);
        continue;
      }
      if (shown === undefined) {
        fail(`${commands}\n${output}\n${await site.logs()}`);
      }
      if (!isUpdate) assertEquals(output, shown.code, commands);
      return void updates.push({ block: shown, output });
    }
  }

  /** Waits until the logs of the members contain all lines. */
  async function findInLogs(site: Site, lines: string): Promise<void> {
    const deadline = performance.now() + CHANGE_MS;
    for (;;) {
      const logs = await site.logs();
      if (lines.split("\n").every((line) => isShown(line, logs, "m"))) return;
      if (performance.now() > deadline) assertEquals(logs, lines);
      await sleep(200);
    }
  }

  before(async () => {
    const first = await freeRange(PORT_COUNT * (sites.length + 1));
    for (const [at, titles] of sites.entries()) {
      const port = Math.ceil(first / 10) * 10 + at * PORT_COUNT;
      const earlier = results[at - PARALLEL_COUNT] ?? Promise.resolve();
      results[at] = prerequisites[at]?.skip ? earlier : earlier
        .then(() => runSite(titles, port))
        .then(() => undefined, (error) => error);
    }
  });

  after(async () => {
    updates.sort((a, b) => b.block.start - a.block.start);
    for (const { block: { end, indent, page, start }, output } of updates) {
      const lines = output.replaceAll(/^(?=.)/gm, indent);
      const text = await Deno.readTextFile(page);
      await Deno.writeTextFile(
        page,
        `${text.slice(0, start)}${lines}\n${text.slice(end)}`,
      );
    }
  });

  it("has no commands without a test", () => {
    const known = Object.keys(situations);
    assertEquals(found.map(([title]) => title).sort(), known.sort());
  });

  for (const [at, titles] of sites.entries()) {
    it(
      `matches the actual command output: ${titles.join(", ")}`,
      prerequisites[at],
      async () => {
        const error = await results[at];
        if (error !== undefined) throw error;
      },
    );
  }
}
