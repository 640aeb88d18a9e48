/**
 * A pretend next minor release. It makes one addition of each kind, following
 * "Extend the protocol" in `docs/internals/extending.md`. The patches omit the
 * types, because the bundler does not check them.
 *
 * @module
 */
import { cpSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { MINOR_RELEASE } from "../../../src/codec/minor_release.ts";
import { bundle } from "../../../tools/programs.ts";
import {
  type Patch,
  patchedFiles,
  readSources,
} from "../../support/mutants/mutant.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const NEXT = MINOR_RELEASE + 1;

function before(find: string, added: string): Patch {
  return { find, replace: `${added}\n${find}` };
}

function after(find: string, added: string): Patch {
  return { find, replace: `${find}\n${added}` };
}

/** Tells the test that an addition has arrived. */
function mark(name: string): string {
  return `globalThis.arrived.add("${name}");`;
}

/** Each envelope names its sender's release, which holds until the link fails. */
const RELEASE: readonly Patch[] = [
  {
    find: `MINOR_RELEASE: number = ${MINOR_RELEASE};`,
    replace: `MINOR_RELEASE: number = ${NEXT};`,
  },
  after("message: anyMessage,", "release: z.optional(id),"),
  before(
    "...versionField(this.runner.versions, this.engine),",
    `release: ${NEXT},`,
  ),
  before(
    "#failure: RaftError | null = null;",
    `releases = new Map();
    isUpgraded(address) {
      return address === this.address ||
        this.releases.get(address) >= ${NEXT};
    }
    requireUpgraded(members) {
      if (members.every(({ address }) => this.isUpgraded(address))) return;
      throw new RaftError("unsupported", "A member has the previous release");
    }`,
  ),
  after(
    "this.transport = options.transport;\n    this.log = log;",
    "this.address = options.address;",
  ),
  after(
    "now: number): void {\n    const { events } = this.#host;",
    "this.#host.releases.set(sender.address, envelope.release);",
  ),
  before(
    "const change = this.connections.update(address, state);",
    `if (state.type !== "connected") this.releases.delete(address);`,
  ),
];

/** A hint, which the previous release ignores. */
const FIELD: readonly Patch[] = [
  after(
    "minElectionMs: z.optional(natural),\n    termStarts,\n    sentThrough: z.optional(natural),",
    "load: z.optional(natural),",
  ),
  before(
    `if (message.type === "heartbeat") {\n      message = { minElectionMs`,
    `if (message.type === "heartbeat") message = { ...message, load: 1 };`,
  ),
  after(
    "export function step(raft: Raft, message: Message): StepResult {",
    `if (message.load === 1) ${mark("field")}`,
  ),
];

/** Accompanies each heartbeat, but only to an upgraded host. */
const MESSAGE: readonly Patch[] = [
  before("} satisfies {", "advice: message({}),"),
  before(
    "const clusterId = this.peers.clusterIdFor(message);",
    `const mayAdvise = globalThis.isCareless ||
      this.engine.isUpgraded(this.peers.addressOf(message.to));
    if (message.type === "heartbeat" && mayAdvise) {
      this.send({ ...message, type: "advice", load: undefined });
    }`,
  ),
  before(
    `if (message.to !== raft.id) return "unknownPeer";`,
    `if (message.type === "advice") { ${mark("message")} return "accepted"; }`,
  ),
];

const REQUEST: readonly Patch[] = [
  after(
    "const responders: Record<string, (request: unknown) => unknown> = {",
    `"balsa.catalog.load": () => 1,`,
  ),
];

/** `pin()` writes a control entry, once all members can apply it. */
const ENTRY: readonly Patch[] = [
  after("const CODES = {", "pin: 100,"),
  before(`case "purge":\n      return null;`, `case "pin":`),
  before(`case "purge":\n      parseWith(nothing, content);`, `case "pin":`),
  {
    ...before(
      `case "purge":`,
      `case "pin": ${mark("entry")} return CONTROL_STEP;`,
    ),
    file: "src/rsm/entry_planner.ts",
  },
  after(
    `await this.#proposeEntry(entry, this.#toWait({}));\n  }`,
    `async pin() {
      this.#member.context.engine.requireUpgraded(this.status().members);
      const entry = encodeControlEntry({ type: "pin" });
      await this.#proposeEntry(entry, this.#toWait({}));
    }`,
  ),
];

/** `archive(name)` stores a new stage, once all hosts can read it. */
const STAGE: readonly Patch[] = [
  after(
    `const STAGE = z.discriminatedUnion("stage", [`,
    `z.strictObject({ stage: z.literal("archived"), group: z.int() }),`,
  ),
  after(
    "const stage = this.#parse(STAGE, item);",
    `if (stage.stage === "archived") { ${
      mark("stage")
    } stage.stage = "active"; }`,
  ),
  before(
    "export function activation(",
    `export function archival(entry) {
      const { group, name } = entry;
      return ifUnchanged(entry, [put(name, { stage: "archived", group })]);
    }`,
  ),
  before(
    "async untilRemoved(",
    `async archive(name) {
      const { archival } = await import("./list/changes.ts");
      const { accessOf } = await import("../host/access.ts");
      accessOf(this.member).host.requireUpgraded(this.member.status().members);
      await this.member.propose(archival(this.#steps.groups.list.all.get(name)));
    }`,
  ),
];

/** Bundles a program with the next release, and returns the bundle's path. */
export function buildSuccessor(program: string): string {
  const root = temporaryDirectory();
  const paths = ["mod.ts", "src", "storage", "transports", "tests/support"];
  for (const path of [...paths, program]) {
    cpSync(path, join(root, path), { recursive: true });
  }
  const patches = [RELEASE, FIELD, MESSAGE, REQUEST, ENTRY, STAGE].flat();
  const successor = { id: "successor", patches };
  for (const [file, text] of patchedFiles(successor, readSources(root))) {
    writeFileSync(join(root, file), text);
  }
  const file = join(root, "successor.mjs");
  bundle("-o", file, join(root, program));
  return file;
}
