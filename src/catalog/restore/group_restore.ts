/**
 * The steps of a `create` call with a backup: begin a draft, build it, accept
 * it, and wait until it is promoted to its real name. If the call fails before
 * the acceptance, the hosts cancel the draft. After the acceptance, they finish
 * the restore.
 *
 * @module
 */
import { isRaftError, withAction } from "../../contracts/errors.ts";
import { scaleToElections } from "../../host/access.ts";
import type { LocalGroup } from "../../host/local_group.ts";
import {
  type CallSteps,
  type CatalogWait,
  runStep,
  toError,
} from "../calls/call_steps.ts";
import {
  checkReservedName,
  CREATE_OPTIONS,
  takeName,
} from "../calls/creation.ts";
import {
  decideAcceptance,
  decideDraft,
  isBusy,
  isReplacing,
  refuseIfLost,
  type Restore,
  type RestorePurpose,
} from "../decisions/restores.ts";
import { refuse, refuseIfMoving, waitWhile } from "../decisions/step.ts";
import { nextRevision } from "../list/changes.ts";
import {
  draftOf,
  groupOf,
  isEnding,
  ISSUED_ABOVE,
  type KeyedCall,
  moveOf,
} from "../list/entries.ts";
import { nameOption, phrase, type Words } from "../../util/phrase.ts";
import { suggest } from "../../util/suggestions.ts";
import { DraftBuilder } from "./draft_builder.ts";
import { BackupStream, type GroupRestoreOptions } from "./group_backup.ts";

const RESTORE_MS = 600_000;
/** How long the group that a restore replaces gets to confirm its quorum. */
const CONFIRM_MS = 10_000;

/** One attempt of a call to build a draft, and to give it its name. */
interface Attempt {
  readonly restore: Restore;
  readonly backup: BackupStream;
  readonly options: GroupRestoreOptions;
  readonly keyed: KeyedCall | undefined;
  readonly wait: CatalogWait;
}

/** Restores a backup under a name. Always consumes or closes the backup. */
export async function restoreNamedGroup(
  steps: CallSteps,
  name: string,
  given: GroupRestoreOptions,
  purpose: RestorePurpose,
): Promise<LocalGroup> {
  const backup = new BackupStream(given.backup);
  try {
    const wait = {
      ...steps.begin("restore", name, given, CREATE_OPTIONS, RESTORE_MS),
      outcome: "notAppended",
    } as const;
    checkReservedName(wait, name);
    if (given.ifMissing === true) {
      throw new RangeError(
        `${wait.action}: \`ifMissing\` cannot be combined with \`backup\`, because an existing group would be mistaken for the restored one. Use \`idempotencyKey\` to retry a restore`,
      );
    }
    const call = { backup, options: given, wait };
    const take = () => claim(steps, { ...purpose, name }, call);
    return await takeName(steps, name, wait, take, { isRestore: true });
  } finally {
    backup.close();
  }
}

/** Returns a revision at which the name was taken for this restore. */
async function claim(
  steps: CallSteps,
  target: RestorePurpose & { readonly name: string },
  { backup, options, wait }: Omit<Attempt, "keyed" | "restore">,
): Promise<number> {
  const [{ groups }, { name }] = [steps, target];
  const names = JSON.stringify([name, options.from ?? name]);
  const keyed = steps.identify(`restore ${names}`, options);
  for (;;) {
    const now = groups.options.host.clock.wallNow();
    const command = nextRevision(groups.list.expiredReceipts(now));
    const { revision } = await steps.transact(command, wait);
    const receipt = keyed && steps.findReceipt(keyed, wait);
    if (receipt !== undefined) return receipt.revision;
    const restore = { ...target, group: ISSUED_ABOVE + revision };
    const drafted = await groups.whileBuilding(
      restore.group,
      () => tryDraft(steps, { restore, backup, options, keyed, wait }),
    );
    if (drafted !== undefined) return drafted;
    await steps.until(
      wait,
      ({ list }) => isBusy(list, name) ? "another call is changing it" : null,
    );
  }
}

/** Returns the draft's first revision, or `undefined` if another call came first. */
async function tryDraft(
  steps: CallSteps,
  attempt: Attempt,
): Promise<number | undefined> {
  const { keyed, restore, wait } = attempt;
  const { group, name } = restore;
  const { list, options: { catalog } } = steps.groups;
  if (isReplacing(restore) && !isBusy(list, name)) {
    await confirmOld(steps, attempt);
  }
  const revision = await steps.run(wait, decideDraft, restore, catalog.id);
  if (revision === undefined) return undefined;
  // Check the receipt again. A deletion with the same idempotency key may
  // have committed just before the draft, and so did not cancel it.
  if (keyed && steps.findReceipt(keyed, wait)) return undefined;
  const firstTerm = await runStep(wait, build(steps, attempt));
  await confirmOld(steps, attempt);
  const accepted = { ...wait, outcome: "unknown" } as const;
  await steps.run(accepted, decideAcceptance, restore, { firstTerm, keyed });
  await steps.until(
    accepted,
    ({ list: { all } }) =>
      groupOf(all.get(draftOf(name))) === group && !isEnding(all.get(name))
        ? phrase`the switch needs a quorum of the catalog and of the old and the new group. ${
          adviseDeletion(name)
        }`
        : null,
  );
  return revision;
}

function adviseDeletion(name: string): Words {
  const command = suggest("groups delete", [name], { force: true });
  return phrase`If the old group has failed permanently, force its deletion (${command}), and restore again`;
}

/** Fills the draft, and replicates it. Returns its first term. */
async function build(
  steps: CallSteps,
  { backup, options, restore, wait }: Attempt,
): Promise<number> {
  const { groups } = steps;
  const builder = new DraftBuilder(groups, { ...options, ...wait, ...restore });
  let advance = (): string | null => "the backup is still loading";
  const loading = builder.load(backup.chunks(groups.options.host.clock)).then(
    () => advance = () => builder.advance(),
    (error) =>
      advance = () => {
        throw error;
      },
  );
  try {
    await steps.run(
      wait,
      ({ list }) => refuseIfLost(list, restore) ?? waitWhile(advance()),
    );
  } finally {
    backup.close();
    await loading;
  }
  return builder.firstTerm;
}

/**
 * Checks that the group to be replaced can commit its fence. An accepted
 * restore cannot be canceled, so it would wait for a group that has failed, and
 * then discard that group the moment it is repaired.
 */
async function confirmOld(
  steps: CallSteps,
  { restore, wait: whole }: Attempt,
): Promise<void> {
  const { groups } = steps;
  const findOld = () => groups.list.all.get(restore.name);
  const old = findOld();
  if (old?.stage !== "active") return;
  const moving = refuseIfMoving(old);
  if (moving) throw toError(whole, moving);
  const { catalog, host } = groups.options;
  const deadline = Math.min(
    whole.deadline,
    // The old group may have to elect a leader first.
    host.clock.now() +
      scaleToElections(CONFIRM_MS, groups.findMember(old) ?? catalog),
  );
  const wait = { ...whole, deadline };
  const find = () => groups.findMember(old);
  await steps.until(
    wait,
    () =>
      find() || findOld() !== old
        ? null
        : phrase`the old group does not run on this host. ${
          adviseDeletion(old.name)
        }`,
  );
  await find()?.barrier(steps.remaining(wait)).catch((cause) => {
    wait.signal?.throwIfAborted();
    if (!isRaftError(cause)) throw cause;
    if (findOld() !== old) return;
    if (cause.code === "groupMoving") {
      if (moveOf(old) || restore.kind === "replace" && restore.isForced) return;
      const reason =
        phrase`the old group is fenced because it may have moved to another cluster, but the catalog has no record of that move. If no other cluster serves the group, use ${
          nameOption("force")
        }`;
      throw toError(wait, refuse(cause.code, reason));
    }
    const reason =
      phrase`the old group is unavailable, so it cannot be replaced (${cause.message}). ${
        adviseDeletion(old.name)
      }`;
    throw withAction(cause, wait.action, { outcome: "notAppended", reason });
  });
}
