/**
 * `deno task verify windows [-- CHECK...]`: runs the tasks `kv` and `test` under
 * Wine, and checks the log on the Windows builds of Deno, Bun and Node.
 *
 * Wine is more lenient than Windows: it renames a directory that has open files.
 * The fake file system of the tests enforces that rule instead.
 *
 * @module
 */
import { cpSync, existsSync, readdirSync } from "node:fs";
import { join, resolve } from "node:path";
import process from "node:process";
import { assert, assertEquals } from "@std/assert";
import { bundleOf } from "../../../tools/programs.ts";
import { freeRange } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";
import {
  findNode,
  installRuntime,
  startWine,
  toWindowsPath,
  WineProcess,
} from "./wine.ts";

/** Files that are not in a fresh clone. */
const GENERATED = /^(?:\.git|coverage|data|dist|node_modules|deno\.\w+\.\w+)$/;
const TESTS_LIMIT_MS = 15 * 60_000;
const IDS = [1, 2, 3];
/**
 * Ctrl-C ends the Node process through which npx starts Deno, and Windows then
 * kills its children, including the launcher.
 */
const LIKE_NPX = `const [deno, ...args] = process.argv.slice(1);
  child_process.spawnSync(deno, args, { stdio: "inherit" })`;

const CHECKS: Readonly<Record<string, () => Promise<void>>> = {
  kv: () => checkKv(),
  npx: () => checkKv(findNode(), "-e", LIKE_NPX),
  deno: () => checkStorage(installRuntime("deno"), "run", "-A"),
  bun: () => checkStorage(installRuntime("bun")),
  node: () => checkStorage(findNode()),
  test: checkTests,
};

/** Copies the repository to a path with a space, as many home folders have. */
function copyRepository(): string {
  const copy = join(temporaryDirectory(), "my balsa");
  for (const name of readdirSync(".").filter((it) => !GENERATED.test(it))) {
    cpSync(name, join(copy, name), { recursive: true });
  }
  return copy;
}

async function checkTests(): Promise<void> {
  const command = [installRuntime("deno"), "task", "test"];
  using tests = new WineProcess(command, copyRepository());
  const totals = /^\d+ passed, (\d+) failed, (\d+) skipped/m;
  const [, failed, skipped] = await tests.line(totals, TESTS_LIMIT_MS);
  assertEquals([failed, skipped, await tests.end()], ["0", "0", 0]);
}

/** @param parent The program that restarts the cluster, if any. */
async function checkKv(...parent: string[]): Promise<void> {
  const root = copyRepository();
  const port = await freeRange(6);
  const command = [
    ...[installRuntime("deno"), "task", "kv"],
    ...[`--http=127.0.0.1:${port}`, `--raft=127.0.0.1:${port + 3}`],
  ];
  const request = (id: number, path: string, init?: RequestInit) =>
    until(async () => {
      const url = `http://127.0.0.1:${port + id - 1}${path}`;
      const response = await fetch(url, init).catch(() => undefined);
      const text = await response?.text();
      return response?.ok === true && text;
    }, { what: `request ${path} from member ${id}`, everyMs: 200 });
  // The log writes this marker last, and removes it when it is opened.
  const hasClosed = (id: number) =>
    existsSync(join(root, `data/member-${id}/closed`));

  using first = new WineProcess(command, root);
  await first.line(/Ctrl-C/);
  await request(2, "/kv/greeting", { method: "PUT", body: "hello" });
  assertEquals(await request(3, "/kv/greeting"), "hello");

  const { leader } = JSON.parse(await request(1, "/status"));
  const [, pid = ""] = await first.line(RegExp(`${leader}: .*pid (\\d+)`));
  using _kill = new WineProcess(["taskkill", "/F", "/PID", pid]);
  await first.line(RegExp(`member ${leader} died`));
  const survivors = IDS.filter((id) => id !== leader);
  await request(leader % 3 + 1, "/kv/late", { method: "PUT", body: "yes" });

  first.pressCtrlC();
  assertEquals(await first.end(), 0);
  assertEquals(IDS.filter(hasClosed), survivors);
  await first.line(/is stopping/);

  using second = new WineProcess([...parent, ...command], root);
  await second.line(/Ctrl-C/);
  assertEquals(await request(leader, "/kv/late"), "yes");
  assert(!IDS.some(hasClosed));
  second.pressCtrlC();
  await until(() => IDS.every(hasClosed), { what: "see the members stop" });
}

async function checkStorage(...runtime: string[]): Promise<void> {
  const directory = toWindowsPath(temporaryDirectory());
  const program = toWindowsPath(bundleOf("tests/verify/windows/storage.ts"));
  using scanner = new WineProcess([
    ...[installRuntime("deno"), "run", "-A", "--no-config"],
    ...[toWindowsPath(resolve("tests/verify/windows/scanner.ts")), directory],
  ]);
  await scanner.line(/scanning/);
  using checks = new WineProcess([...runtime, program, directory]);
  await checks.line(/All checks passed/);
  assertEquals(await checks.end(), 0);
}

const names = process.argv.slice(2);
const unknown = names.find((name) => !(name in CHECKS));
if (unknown !== undefined) {
  const expected = Object.keys(CHECKS).join(", ");
  console.error(`Cannot find the check "${unknown}": expected ${expected}`);
  process.exit(2);
}

startWine();
for (const [name, check] of Object.entries(CHECKS)) {
  if (names.length > 0 && !names.includes(name)) continue;
  console.log(`Checking ${name}`);
  await check().catch((error) => {
    // After an uncaught error, Deno would skip the listeners that stop Wine.
    console.error(error);
    process.exit(1);
  });
}
process.exit(0);
