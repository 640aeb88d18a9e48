/**
 * The commands that change a data directory: `repair` and `force-new-cluster`.
 * Without `--yes` they only print their plan.
 *
 * @module
 */
import { basename } from "node:path";
import { TOMBSTONE_GROUP } from "../codec/host_records.ts";
import {
  forceNewCluster,
  planForceNewCluster,
} from "../recovery/force/force_new_cluster.ts";
import type { ForceOptions } from "../recovery/force/force_plan.ts";
import { describeForce } from "../recovery/force/force_summary.ts";
import {
  planRepair,
  repair,
  type RepairPlan,
} from "../recovery/repair/repair.ts";
import {
  finishReplacement,
  type ReplaceReason,
} from "../recovery/files/replace_directory.ts";
import { describeGroups } from "../util/describe_groups.ts";
import type { Invocation } from "./command.ts";
import { type CliExitCode, EXIT, usage } from "./exit.ts";
import { describeVerification } from "./inspect_commands.ts";
import { withBar } from "./output.ts";

const LOST_RECORDS_WARNING =
  "  this host cannot refuse a destroyed member whose record is lost: do not start such a member again, because it would start without data. If this is the directory of a worker, the host may also no longer notice that other workers are missing";

/** `repair DIR` */
export async function runRepair(call: Invocation): Promise<CliExitCode> {
  const { args: [directory = ""], flags, form, io } = call;
  if (await finishInterrupted(call, "repair")) return EXIT.ok;
  const plan = await planRepair(directory);
  if (!plan.isNeeded) {
    call.print(plan, [
      ...describeVerification(plan.verification),
      "nothing to repair: all required data can be read",
    ]);
    return EXIT.ok;
  }
  if (!flags.has("yes")) {
    call.print(plan, [
      ...describeRepair(plan),
      "Nothing was changed. Run the command with --yes to apply the plan.",
    ]);
    return EXIT.data;
  }
  if (form === "words") call.print(plan, describeRepair(plan));
  const outcome = await withBar(
    io,
    { what: "repair" },
    (progress) => repair(directory, progress),
  );
  call.print(outcome, [
    `repaired: the new storage id is ${outcome.storageId}; the damaged log is now in ${outcome.kept}; the report is ${outcome.report}`,
  ]);
  return EXIT.ok;
}

/**
 * Finishes a replacement that was interrupted while it moved files. Returns
 * true if the same command had begun that replacement, and so has nothing left
 * to do.
 */
async function finishInterrupted(
  call: Invocation,
  reason: ReplaceReason,
): Promise<boolean> {
  if (!call.flags.has("yes")) return false;
  const kept = await finishReplacement(call.args[0] ?? "");
  if (kept === undefined || !basename(kept).includes(reason)) return false;
  call.print({ kept }, [
    `done: finished the interrupted command, with the options that it had; the old data is now in ${kept}`,
  ]);
  return true;
}

function* describeRepair(plan: RepairPlan): Generator<string> {
  yield* describeVerification(plan.verification);
  for (const { why } of plan.dropped) {
    yield `would drop unreadable data: ${why}`;
  }
  const describe = (...groups: number[]) =>
    describeGroups(groups.map((group) => ({ group, name: plan.names[group] })));
  const complete = new Set(plan.completeGroups);
  const truncated = new Set(plan.truncatedGroups);
  // Summarize the named groups that lose no known entries. The advice for the
  // catalog's own group, which is printed below, applies to them too.
  const intact = new Set(
    plan.groups.map(({ group }) => group)
      .filter((group) => group in plan.names && !truncated.has(group)),
  );
  const whole = [...intact].filter((group) => complete.has(group));
  const open = [...intact.difference(complete)];
  if (whole.length > 0) yield `would keep all entries of ${describe(...whole)}`;
  if (open.length > 0) {
    yield `may lose the last entries of ${describe(...open)}`;
    yield "  their logs have no hole, but the unreadable data may have continued them";
  }
  for (const saved of plan.groups.filter(({ group }) => !intact.has(group))) {
    const { group, id, lastIndex, others, needsNewCluster } = saved;
    if (group === TOMBSTONE_GROUP) {
      yield `would keep the intact records of destroyed members: ${lastIndex}`;
      yield LOST_RECORDS_WARNING;
      continue;
    }
    yield `would keep ${
      describe(group)
    }, member ${id}, up to entry ${lastIndex}`;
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
      yield "would lose all records of destroyed members";
      yield LOST_RECORDS_WARNING;
      continue;
    }
    yield `would lose all of ${
      describe(group)
    }: neither its log nor a snapshot is usable`;
    yield plan.unprotectedGroups.includes(group)
      ? "  the id of its member is unknown, so this host cannot refuse the member: do not start it again, because it would start without data"
      : "  its member cannot start again on this host";
  }
  if (plan.fencedGroups.length > 0) {
    const fenced = plan.fencedGroups
      .map((group) => ({ group, name: plan.names[group] }));
    yield `would fence ${describeGroups(fenced, Infinity)}`;
    yield "  the unreadable data may have recorded a move, deletion or replacement of each, so it refuses all calls until you delete or restore it. See docs/runbooks/tenants.md#after-a-recovery";
  }
  yield "The dropped data may include votes, acknowledged entries and whole groups of this member. So the repaired directory gets a new storage id, and groups that know the old one refuse this member.";
}

/** `force-new-cluster PATH` */
export async function runForce(call: Invocation): Promise<CliExitCode> {
  const { args: [directory = ""], flags, io } = call;
  const id = Number(call.required("id"));
  const [group, asGroup] = [flags.get("group"), call.number("as-group")];
  if ((group === undefined) !== (asGroup === undefined)) {
    throw usage(
      "Cannot force a new cluster: --group and --as-group must be used together. Without them, the new cluster gets all groups",
    );
  }
  const options: ForceOptions = {
    directory,
    storageId: flags.get("storage-id"),
    id,
    address: flags.get("address"),
    only: group === undefined || asGroup === undefined
      ? undefined
      : { group, asGroup },
    deployment: call.required("deployment"),
    others: call.all("other"),
    skipRevisions: call.number("skip-revisions"),
  };
  if (!flags.has("yes")) {
    const plan = await planForceNewCluster(options);
    call.print(plan, [
      ...describeForce(plan),
      `Nothing was changed. To apply the plan, add --storage-id ${plan.formerStorageId} --yes`,
    ]);
    return EXIT.data;
  }
  if (options.storageId === undefined) {
    throw usage(
      "Cannot force a new cluster: --yes needs --storage-id, so that the command cannot create a cluster on a second server. Run it without --yes to see the plan and the ID",
    );
  }
  if (await finishInterrupted(call, "force")) return EXIT.ok;
  const outcome = await withBar(
    io,
    { what: "force-new-cluster" },
    (progress) => forceNewCluster({ ...options, progress }),
  );
  const starts = outcome.groups.map(({ address }) =>
    `start member ${id} at ${address} with deployment "${outcome.deployment}" and the join option`
  );
  call.print(outcome, [
    ...describeForce(outcome),
    `done: the new storage id is ${outcome.storageId}; the old data is now in ${outcome.kept}`,
    ...new Set(starts),
  ]);
  return EXIT.ok;
}
