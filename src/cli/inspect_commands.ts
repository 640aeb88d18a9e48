/**
 * The read-only commands: `inspect`, `verify` and `dump`.
 *
 * @module
 */
import { TOMBSTONE_GROUP } from "../codec/host_records.ts";
import { dump } from "../recovery/inspect/dump.ts";
import {
  type GroupInspection,
  inspect,
  type Inspection,
  listDataFiles,
} from "../recovery/inspect/inspect.ts";
import { type Verification, verify } from "../recovery/inspect/verify.ts";
import { formatBytes } from "../util/format_bytes.ts";
import { countOf } from "../util/wording.ts";
import type { Invocation } from "./command.ts";
import { type CliExitCode, EXIT } from "./exit.ts";
import { formatTable, withBar } from "./output.ts";

/** `inspect PATH` */
export async function runInspect(call: Invocation): Promise<CliExitCode> {
  const found = await inspect(call.args[0] ?? "");
  call.print(found, describeInspection(found));
  return EXIT.ok;
}

function* describeInspection(found: Inspection): Generator<string> {
  const { deployment, directory, heldBy, storageId } = found;
  yield `${directory}: deployment "${deployment}", storage id ${storageId}`;
  if (heldBy !== null) {
    yield `  in use by process ${heldBy}, so this output may be outdated`;
  }
  if (found.isIncomplete) yield "  incomplete: a recovery was interrupted";
  const files = [
    countOf(found.segments.length, "segment"),
    countOf(found.snapshots.length, "snapshot"),
    countOf(found.others.length, "other file"),
  ];
  const where = found.segments.length > 0 ? files.join(", ") : "a database";
  yield `  ${formatBytes(found.bytes)} in ${where}`;
  const named = found.groups.filter(({ name }) => name !== undefined);
  const snapshots = named.length === 0 ? found.snapshots : [];
  for (const { file, bytes } of [...found.segments, ...snapshots]) {
    yield `  ${file} ${formatBytes(bytes)}`;
  }
  for (const { type, file, offset } of found.repairs) {
    yield `  the next start will repair ${file}:${offset} (${type})`;
  }
  for (const group of found.groups) {
    if (group.name === undefined) yield* describeGroup(group);
  }
  if (named.length === 0) return;
  yield* formatTable([
    ["NAME", "NUMBER", "LAST TERM", "LAST ENTRY", "SNAPSHOT AT", "VOTERS"],
    ...named.map(({ conf, group, lastIndex, lastTerm, name, snapshot }) =>
      [name, group, lastTerm, lastIndex, snapshot?.index ?? "-", conf.voters]
        .map(String)
    ),
  ]);
}

function* describeGroup(found: GroupInspection): Generator<string> {
  const { conf, group, hardState, id, snapshot } = found;
  const { firstIndex, lastIndex, lastTerm } = found;
  if (group === TOMBSTONE_GROUP) {
    yield `host metadata: ${countOf(lastIndex, "record")}`;
    return;
  }
  yield `group ${group}, member ${id}`;
  yield `  term ${hardState.term}, vote ${
    hardState.vote ?? "none"
  }, commit ${hardState.commit}`;
  yield lastIndex < firstIndex
    ? `  log empty after ${lastIndex} of term ${lastTerm}`
    : `  log ${firstIndex} to ${lastIndex} of term ${lastTerm}`;
  for (const { term, firstIndex: from } of found.termRuns) {
    yield `    term ${term} from ${from}`;
  }
  yield snapshot === null
    ? "  no snapshot"
    : `  snapshot at ${snapshot.index} of term ${snapshot.term}, ${
      formatBytes(snapshot.bytes)
    }`;
  const where = new Map(conf.addresses.map(({ id, address }) => [id, address]));
  const list = (ids: readonly number[]) =>
    ids.map((id) => `${id}=${where.get(id) ?? "?"}`).join(",");
  yield `  configuration ${conf.version} of entry ${found.confIndex}: voters ${
    list(conf.voters)
  }`;
  if (conf.votersOutgoing.length > 0) {
    yield `    joint with ${list(conf.votersOutgoing)}`;
  }
  if (conf.learners.length > 0) yield `    learners ${list(conf.learners)}`;
  if (conf.removed.length > 0) yield `    removed ${conf.removed.join(",")}`;
}

/** `verify DIR` */
export async function runVerify(call: Invocation): Promise<CliExitCode> {
  const { args: [directory = ""], io } = call;
  const total = listDataFiles(directory).reduce(
    (sum, { bytes }) => sum + bytes,
    0,
  );
  const found = await withBar(
    io,
    { what: "verify", total },
    (progress) => verify(directory, progress),
  );
  call.print(found, describeVerification(found));
  const isDamaged = found.verdict.type === "refused" ||
    found.problems.some(({ type }) => type === "damage");
  return isDamaged ? EXIT.failed : EXIT.ok;
}

export function* describeVerification(found: Verification): Generator<string> {
  const { directory, heldBy, verdict } = found;
  for (const { file, offset, type, what } of found.problems) {
    yield `${type} ${file}:${offset}: ${what}`;
  }
  yield `${directory}: ${countOf(found.segments, "segment")}, ${
    countOf(found.frames, "frame")
  }, ${countOf(found.records, "record")}, ${
    countOf(found.entries, "entry", "entries")
  }, ${countOf(found.snapshots, "snapshot")}, ${formatBytes(found.bytes)} read`;
  if (heldBy !== null) {
    yield `in use by process ${heldBy}, so this output may be outdated`;
  }
  if (verdict.type === "refused") {
    yield `the directory does not open: ${verdict.code}: ${verdict.message}`;
    return;
  }
  for (const { type, file, offset } of verdict.repairs) {
    yield `the next start will repair ${file}:${offset} (${type})`;
  }
  yield found.problems.some(({ type }) => type === "damage")
    ? "the directory opens, but some data cannot be read"
    : "no damage found";
}

/** `dump PATH` */
export async function runDump(call: Invocation): Promise<CliExitCode> {
  const entries = dump(call.args[0] ?? "", {
    group: call.flags.get("group") ?? 1,
    from: call.number("from"),
    through: call.number("to"),
  });
  for await (const entry of entries) {
    if (!await call.io.stream([JSON.stringify(entry)])) break;
  }
  return EXIT.ok;
}
