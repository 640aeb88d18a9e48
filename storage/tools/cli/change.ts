/**
 * The commands that change a data directory: `repair` and `force-new-cluster`.
 * Without `--yes` they only print their plan.
 *
 * @module
 */
import { TOMBSTONE_GROUP } from "../../../src/codec/host_records.ts";
import {
  type ForcedGroup,
  forceNewCluster,
  type ForceOptions,
  type ForcePlan,
  planForceNewCluster,
} from "../force_new_cluster.ts";
import { planRepair, repair, type RepairPlan } from "../repair.ts";
import { undoReplacement } from "../replace_directory.ts";
import { addressOf, type Arguments } from "./arguments.ts";
import { EXIT, type ExitCode, type ToolIo, UsageError } from "./io.ts";
import { describeVerification } from "./look.ts";
import { startBar } from "./progress.ts";

const NOTHING_DONE =
  "Nothing was changed. Run the command with --yes to apply the plan.";
const FORGOTTEN_MEMBERS =
  "  this host cannot refuse a destroyed member whose record is lost: do not start such a member again, because it would start without data. If this is the directory of a worker, the host may also no longer notice that other workers are missing";

/** `repair DIR [--yes]` */
export async function runRepair(
  args: Arguments,
  io: ToolIo,
): Promise<ExitCode> {
  const directory = args.positionals[0] ?? "";
  // The plan needs the old directory, which an interrupted repair has renamed.
  if (args.has("yes")) await undoReplacement(directory);
  const plan = await planRepair(directory);
  const isJson = args.has("json");
  if (!plan.isNeeded) {
    if (isJson) await io.out(JSON.stringify(plan));
    else {
      for (const line of describeVerification(plan.verification)) {
        await io.out(line);
      }
      await io.out("nothing to repair: all required data can be read");
    }
    return EXIT.ok;
  }
  if (!isJson) { for (const line of describeRepair(plan)) await io.out(line); }
  if (!args.has("yes")) {
    await io.out(isJson ? JSON.stringify(plan) : NOTHING_DONE);
    return EXIT.refused;
  }
  const bar = startBar(io, "repair");
  try {
    const outcome = await repair(directory, bar.progress);
    bar.end();
    if (isJson) await io.out(JSON.stringify(outcome));
    else {
      await io.out(
        `repaired: the new storage id is ${outcome.storageId}; the damaged directory is now ${outcome.kept}; the report is ${outcome.report}`,
      );
    }
  } finally {
    bar.end();
  }
  return EXIT.ok;
}

function* describeRepair(plan: RepairPlan): Generator<string> {
  yield* describeVerification(plan.verification);
  for (const { why } of plan.dropped) {
    yield `would drop unreadable data: ${why}`;
  }
  for (const saved of plan.groups) {
    const { group, id, lastIndex, others, needsNewCluster } = saved;
    if (group === TOMBSTONE_GROUP) {
      yield `would keep the records of destroyed members (group ${group}) that are intact: ${lastIndex}`;
      yield FORGOTTEN_MEMBERS;
      continue;
    }
    yield `would keep group ${group}, member ${id}, up to entry ${lastIndex}`;
    yield others.length === 0
      ? "  if there were acknowledged writes after that entry, they are lost"
      : `  acknowledged writes after that entry may exist on members ${
        others.join(",")
      }; if these are a quorum, replace this member instead of repairing it`;
    if (needsNewCluster) {
      yield "  its group refuses the repaired directory; to use the data, continue with force-new-cluster";
    }
  }
  for (const group of plan.lostGroups) {
    if (group === TOMBSTONE_GROUP) {
      yield `would lose all records of destroyed members (group ${group})`;
      yield FORGOTTEN_MEMBERS;
      continue;
    }
    yield `would lose all of group ${group}: neither its log nor a snapshot is usable`;
    yield plan.unprotectedGroups.includes(group)
      ? "  the id of its member is unknown, so this host cannot refuse the member: do not start it again, because it would start without data"
      : "  its member cannot start again on this host";
  }
  yield "The dropped data may include votes and acknowledged entries of this member. So the repaired directory gets a new storage id, and groups that know the old one refuse this member.";
}

/** `force-new-cluster DIR --group G --id N --deployment NAME …` */
export async function runForce(
  args: Arguments,
  io: ToolIo,
): Promise<ExitCode> {
  const bar = startBar(io, "force-new-cluster");
  const options: ForceOptions = {
    directory: args.positionals[0] ?? "",
    groups: forcedGroups(args),
    asGroup: args.integer("as-group"),
    deployment: args.required("deployment"),
    others: args.texts("other"),
    skipRevisions: args.integer("skip-revisions"),
    progress: bar.progress,
  };
  const isJson = args.has("json");
  if (!args.has("yes")) {
    const plan = await planForceNewCluster(options);
    if (isJson) await io.out(JSON.stringify(plan));
    else {
      for (const line of describeForce(plan)) await io.out(line);
      await io.out(NOTHING_DONE);
    }
    return EXIT.refused;
  }
  try {
    const outcome = await forceNewCluster(options);
    bar.end();
    if (isJson) await io.out(JSON.stringify(outcome));
    else {
      for (const line of describeForce(outcome)) await io.out(line);
      await io.out(
        `done: the new storage id is ${outcome.storageId}; the old directory is now ${outcome.kept}`,
      );
      for (const { id, address } of outcome.groups) {
        await io.out(
          `start member ${id} with members ${id}=${address} and deployment "${outcome.deployment}"`,
        );
      }
    }
  } finally {
    bar.end();
  }
  return EXIT.ok;
}

function forcedGroups(args: Arguments): ForcedGroup[] {
  const groups = args.integers("group");
  const ids = args.integers("id");
  const addresses = args.texts("address")
    .map((text) => addressOf("address", text));
  const isMatched = groups.length > 0 && ids.length === groups.length &&
    (addresses.length === 0 || addresses.length === groups.length);
  if (!isMatched) {
    throw new UsageError(
      `Cannot force a new cluster: found ${groups.length} --group, ${ids.length} --id and ${addresses.length} --address, expected one --id for each --group, and --address for all groups or none`,
    );
  }
  return groups.map((group, i) => ({
    group,
    id: ids[i] ?? 0,
    address: addresses[i],
  }));
}

function* describeForce(plan: ForcePlan): Generator<string> {
  yield `${plan.directory}: deployment "${plan.formerDeployment}" ends, "${plan.deployment}" starts`;
  for (const group of plan.groups) {
    const { commit, lastIndex, lastTerm } = group;
    yield `group ${group.group}: member ${group.formerId} becomes member ${group.id} at ${group.address}, the only member`;
    if (plan.asGroup !== null) yield `  it becomes group ${plan.asGroup}`;
    yield `  its log up to entry ${lastIndex} of term ${lastTerm} becomes committed`;
    if (lastIndex > commit) {
      yield `  entries ${
        commit + 1
      } to ${lastIndex} of it may never have been acknowledged`;
    }
    yield "  acknowledged writes that this member did not receive are lost";
    yield `  members ${
      group.removed.join(",")
    } are refused permanently; new members can join`;
  }
  for (const group of plan.leftOut) {
    yield plan.asGroup === null
      ? `group ${group} is dropped: it has no data yet. If the key-value server lists it without a leader, delete it with: kv groups delete N`
      : `group ${group} is not in the new cluster; the old directory keeps it`;
  }
}
