/**
 * What the two catalogs do when a group moves between them. The clusters never
 * call each other: a mover, see `admin/client/move/mover.ts`, runs these steps on both.
 *
 * The source records a plan, and fences the group. The destination then makes the
 * only decision: it either accepts the fenced group's backup, or refuses the plan
 * for good. The source deletes its copy after the former, and serves it again
 * after the latter. Every step can be repeated, on any host.
 *
 * @module
 */
import * as z from "zod/mini";
import { isRaftError, RaftError } from "../contracts/errors.ts";
import { internalsOf } from "../contracts/machine_internals.ts";
import { LOST_PLAN } from "../host/health/problems.ts";
import type { AnyGroup } from "../host/raft_group.ts";
import { noop } from "../util/tasks.ts";
import {
  type CallSteps,
  type CatalogWait,
  groupExists,
  runStep,
} from "./calls/call_steps.ts";
import { checkRoom } from "./restore/draft_builder.ts";
import { beginMove, cancelMove, decision, finishMove } from "./list/changes.ts";
import {
  type ActiveEntry,
  type CatalogEntry,
  draftOf,
  groupOf,
  MOVE_PLAN,
  moveOf,
  type MovePlan,
} from "./list/entries.ts";
import type { LocalGroups } from "./reconcile/local_groups.ts";
import { describePending, describeUnclaimed } from "./list/pending.ts";
import type { GroupRestoreOptions } from "./restore/group_restore.ts";

/** Asks a host which version of a name's machine it runs. */
export const RELEASE = "balsa.catalog.release";
/** A restore does not wait much longer for a silent host either. */
const RELEASE_MS = 1_000;

const GROUP_STATE = z.object({
  group: z.int(),
  bytes: z.number(),
  version: z.int(),
});
const NAME_STATE = z.object({
  deployment: z.string(),
  clusterId: z.int(),
  /** Present if the name has a group that is not moving. */
  state: z.optional(GROUP_STATE),
  plan: z.optional(MOVE_PLAN),
  movedTo: z.optional(z.string()),
  /** True if the name's entry is older than a recovery of this cluster. */
  isRecovered: z.optional(z.boolean()),
});
const ARRIVAL = z.object({
  deployment: z.string(),
  clusterId: z.optional(z.int()),
  /**
   * `unknown` means that this is the wrong cluster, that a recovery has lost the
   * decision, or that the group has been deleted since it arrived.
   */
  verdict: z.enum(["awaited", "restoring", "arrived", "refused", "unknown"]),
  hasName: z.boolean(),
  /** True if the name has got a group from a backup, which may be the moving one. */
  hasCopy: z.boolean(),
  /** The mover of the previous release requires this field. */
  isRecovered: z.boolean(),
  /** The deployment to which this one has moved the name, or is moving it. */
  movedTo: z.optional(z.string()),
});

/** The input and the output of each step. */
export const MOVE_STEPS = {
  describe: [z.null(), NAME_STATE],
  admit: [GROUP_STATE, z.null()],
  begin: [MOVE_PLAN, MOVE_PLAN],
  fence: [MOVE_PLAN, z.null()],
  inspect: [MOVE_PLAN, ARRIVAL],
  decide: [MOVE_PLAN, ARRIVAL],
  finish: [MOVE_PLAN, z.null()],
  cancel: [MOVE_PLAN, z.null()],
} as const;

export type MoveStep = keyof typeof MOVE_STEPS;
export type StepInput<S extends MoveStep> = z.infer<(typeof MOVE_STEPS)[S][0]>;
export type StepOutput<S extends MoveStep> = z.infer<(typeof MOVE_STEPS)[S][1]>;

/** A host's side of the protocol. */
export type MoveSteps =
  & {
    [S in MoveStep]: (
      name: string,
      input: StepInput<S>,
    ) => Promise<StepOutput<S>>;
  }
  & {
    readonly deployment: string;
    /** Like `Catalog.create`, but accepts the option `move`. */
    readonly create: (
      name: string,
      options: GroupRestoreOptions,
    ) => Promise<AnyGroup>;
  };

interface CatalogCalls extends Pick<MoveSteps, "create"> {
  /** Validates a name, and returns the deadline of a step. */
  readonly beginCall: (name: string) => CatalogWait;
}

export class Moves implements MoveSteps {
  readonly #calls: CatalogCalls;
  readonly #groups: LocalGroups;
  readonly #steps: CallSteps;

  constructor(
    groups: LocalGroups,
    steps: CallSteps,
    calls: CatalogCalls,
  ) {
    this.#calls = calls;
    this.#groups = groups;
    this.#steps = steps;
  }

  /** Fails if the name has a group that cannot serve, and no move is under way. */
  async describe(name: string): Promise<StepOutput<"describe">> {
    const wait = await this.#catchUp(name);
    const entry = this.#findEntry(name);
    const isServed = entry?.stage === "active" && !entry.move;
    const member = isServed ? await this.#confirm(entry, wait) : undefined;
    const { fenced, stateBytes, versions } = member?.status() ?? {};
    const plan = moveOf(this.#findEntry(name));
    if (fenced && plan === undefined && entry === this.#findEntry(name)) {
      throw refusal(wait, LOST_PLAN);
    }
    return {
      deployment: this.deployment,
      clusterId: this.#clusterId,
      plan,
      movedTo: this.#groups.entries.movedTo(name),
      isRecovered: entry && this.#groups.entries.predatesRecovery(entry),
      state: member && {
        group: member.group,
        bytes: stateBytes ?? 0,
        version: versions?.stored ?? 1,
      },
    };
  }

  // The destination.

  /** Checks the name, the room and the release, before the source is fenced. */
  async admit(
    name: string,
    { bytes, version }: StepInput<"admit">,
  ): Promise<null> {
    const wait = await this.#catchUp(name);
    const { entries, options } = this.#groups;
    const unclaimed = entries.unclaimed().find(({ owner }) => owner === name);
    const entry = this.#findEntry(name) ?? unclaimed;
    if (entry !== undefined) {
      const hint = entry === unclaimed
        ? describeUnclaimed(unclaimed)
        : describePending(this.#findEntry(draftOf(name)) ?? entry);
      const advice = hint ??
        "If a recovery of the source has revived a group that had moved, delete the source's copy. If the destination's group is obsolete, delete that one and try again. Otherwise, choose another destination";
      throw groupExists(wait, ` in the destination. ${advice}`);
    }
    const { catalog, host, machine } = options;
    if (machine.isFull || bytes > host.freeBytes) {
      const what = machine.isFull ? "catalog" : "disk";
      const message = `${wait.action}: the destination's ${what} is too full`;
      throw new RaftError("storeFull", message, { outcome: "notAppended" });
    }
    const voters = catalog.status().members.filter((one) =>
      one.role === "voter"
    );
    const checkReleases = voters.map(async ({ address, id }) => {
      const own = await host
        .request(address, RELEASE, name, { timeoutMs: RELEASE_MS }).catch(noop);
      if (typeof own !== "number" || own >= version) return;
      throw new RaftError(
        "unsupportedFormat",
        `The state has version ${version} of the machine, but member ${id} of the destination runs version ${own}. Upgrade it first`,
      );
    });
    const { usedBytes } = host.memory;
    await runStep(
      wait,
      Promise.all(checkReleases)
        .then(() => checkRoom(options, { name, bytes, usedBytes })),
    );
    return null;
  }

  async create(name: string, options: GroupRestoreOptions): Promise<AnyGroup> {
    // A recovery may have lost this cluster's refusal of the plan.
    if (options.move && !this.#isDestination(options.move)) {
      throw refusal(this.#calls.beginCall(name), "this is not its destination");
    }
    return await this.#calls.create(name, options);
  }

  /** See `RELEASE`. */
  releaseFor(name: string): number {
    const machine = this.#groups.options.newMachine(name, 0);
    const versions = internalsOf(machine).effects?.versions();
    return versions?.own ?? machine.commandVersion ?? 1;
  }

  async inspect(name: string, plan: MovePlan): Promise<StepOutput<"inspect">> {
    const wait = await this.#catchUp(name);
    const verdict = this.#findVerdict(name, plan);
    const entry = this.#findEntry(name);
    const { entries } = this.#groups;
    const hasName = entry?.stage === "active";
    // A recovery may have kept the entry and lost the data. The source would then
    // delete the only copy.
    if (hasName && verdict === "arrived") await this.#confirm(entry, wait);
    // A group that is leaving under this plan is the source's, or a backup of it.
    const isSource = moveOf(entry)?.id === plan.id;
    const onward = hasName && !entry.isCanceled && !isSource
      ? entry.move
      : undefined;
    // Recoveries can revive two opposite moves. If each had to wait for the deletion
    // of the other's group, neither could be canceled.
    const isLeaving = hasName && onward && entries.predatesRecovery(entry);
    return {
      deployment: this.deployment,
      clusterId: this.#clusterId,
      verdict,
      hasName: hasName && !isLeaving,
      hasCopy: hasName && entry.isRestored === true && !isSource ||
        entries.hasMovedSince(name, plan),
      movedTo: onward?.to ?? entries.movedTo(name),
      isRecovered: entries.predatesRecovery({ revision: 0 }),
    };
  }

  /** Refuses a plan for good, unless its group has been accepted. */
  async decide(name: string, plan: MovePlan): Promise<StepOutput<"decide">> {
    const wait = await this.#catchUp(name);
    if (this.#isDestination(plan)) {
      await this.#steps.transact(decision(plan, null), wait);
    }
    return await this.inspect(name, plan);
  }

  #findVerdict(name: string, plan: MovePlan): StepOutput<"inspect">["verdict"] {
    const { entries } = this.#groups;
    const group = entries.arrivalOf(plan);
    const draft = groupOf(this.#findEntry(draftOf(name)));
    if (group === null) return "refused";
    if (group === undefined) {
      if (!this.#isDestination(plan)) return "unknown";
      return draft === undefined ? "awaited" : "restoring";
    }
    if (group === draft) return "restoring";
    const [entry, fate] = [this.#findEntry(name), entries.fateOf(group)];
    const isServed = entry?.stage === "active" && entry.group === group;
    return isServed || fate === "replaced" || fate === "moved"
      ? "arrived"
      : "unknown";
  }

  // The source.

  /** Records a plan, or returns the one that another mover recorded first. */
  async begin(name: string, plan: MovePlan): Promise<MovePlan> {
    const wait = await this.#catchUp(name);
    const entry = this.#findEntry(name);
    if (
      entry?.stage === "active" && entry.group === plan.group && !entry.move
    ) {
      const command = beginMove(entry, plan);
      const { succeeded } = await this.#steps
        .transact(command, { ...wait, outcome: "unknown" });
      if (succeeded) return plan;
    }
    const other = moveOf(this.#findEntry(name));
    if (other !== undefined) return other;
    throw refusal(wait, "another call is restoring, deleting or moving it");
  }

  async fence(name: string, plan: MovePlan): Promise<null> {
    const wait = await this.#catchUp(name);
    const entry = this.#findMoving(name, plan);
    if (entry === undefined) throw refusal(wait, "its move has ended");
    const member = await this.#untilStarted(entry, wait);
    await runStep(wait, member.fence("move", this.#steps.remaining(wait)));
    return null;
  }

  /** `plan.to` is the destination's current name, which a recovery may have changed. */
  async finish(name: string, plan: MovePlan): Promise<null> {
    const wait = await this.#catchUp(name);
    const entry = this.#findMoving(name, plan);
    if (entry) await this.#steps.transact(finishMove(entry, plan.to), wait);
    if (this.#groups.entries.fateOf(plan.group) === "moved") return null;
    throw refusal(
      wait,
      `"${plan.to}" serves it, but the source has canceled the move by force, or has lost it in a recovery. Both clusters may accept writes, so delete the group in one of them`,
    );
  }

  /** Marks the move as canceled. The hosts then revive the group: see `revivals.ts`. */
  async cancel(name: string, plan: MovePlan): Promise<null> {
    const wait = await this.#catchUp(name);
    const entry = this.#findMoving(name, plan);
    if (entry) await this.#steps.transact(cancelMove(entry), wait);
    if (this.#groups.entries.fateOf(plan.group) !== "moved") return null;
    throw refusal(wait, "another call has finished the move");
  }

  // Both.

  get deployment(): string {
    return this.#groups.options.host.deployment;
  }

  get #clusterId(): number {
    return this.#groups.options.catalog.status().conf.clusterId;
  }

  #isDestination({ clusterId, to }: MovePlan): boolean {
    return to === this.deployment && clusterId === this.#clusterId;
  }

  #findEntry(name: string): CatalogEntry | undefined {
    return this.#groups.entries.all.get(name);
  }

  #findMoving(name: string, { id }: MovePlan): ActiveEntry | undefined {
    const entry = this.#findEntry(name);
    const isOwn = entry?.stage === "active" && entry.move?.id === id;
    return isOwn && !entry.isCanceled ? entry : undefined;
  }

  async #catchUp(name: string): Promise<CatalogWait> {
    const wait = {
      ...this.#calls.beginCall(name),
      outcome: "notAppended",
    } as const;
    await runStep(wait, this.#groups.catchUp(this.#steps.remaining(wait)));
    return wait;
  }

  async #untilStarted(entry: ActiveEntry, wait: CatalogWait) {
    const find = () => this.#groups.findMember(entry);
    const hasEnded = () => groupOf(this.#findEntry(entry.name)) !== entry.group;
    await this.#steps.until(
      wait,
      () => find() || hasEnded() ? null : "this host has not started it yet",
    );
    const member = find();
    if (member !== undefined) return member;
    throw refusal(wait, "another call has deleted, replaced or moved it");
  }

  /** Returns the member once its group has shown a quorum, even if it is fenced. */
  async #confirm(entry: ActiveEntry, wait: CatalogWait): Promise<AnyGroup> {
    const member = await this.#untilStarted(entry, wait);
    const barrier = member.barrier(this.#steps.remaining(wait));
    await runStep(wait, barrier).catch((error) => {
      if (!isRaftError(error, "groupMoving")) throw error;
    });
    return member;
  }
}

function refusal({ action }: CatalogWait, reason: string): RaftError {
  const options = { outcome: "notAppended" } as const;
  return new RaftError("conflict", `${action}: ${reason}`, options);
}
