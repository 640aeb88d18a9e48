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
import { LOST_PLAN } from "../host/health/problems.ts";
import type { LocalGroup } from "../host/local_group.ts";
import { joinSignals } from "../util/aborts.ts";
import type { Clock } from "../util/clock.ts";
import { noop } from "../util/tasks.ts";
import { sleep } from "../util/timers.ts";
import {
  type CallSteps,
  type CatalogWait,
  runStep,
  toError,
} from "./calls/call_steps.ts";
import {
  ARRIVAL,
  decideAdmission,
  decideBegin,
  decideCancel,
  decideFinish,
  describeArrival,
  findMoving,
  mayDecide,
  type OwnCluster,
} from "./decisions/moves.ts";
import { refuse } from "./decisions/step.ts";
import { decision } from "./list/changes.ts";
import {
  type ActiveEntry,
  type CatalogEntry,
  groupOf,
  MOVE_PLAN,
  moveOf,
  type MovePlan,
} from "./list/entries.ts";
import type { LocalGroups } from "./reconcile/local_groups.ts";
import { checkRoom } from "./restore/draft_builder.ts";
import type { GroupRestoreOptions } from "./restore/group_backup.ts";
import { restoreNamedGroup } from "./restore/group_restore.ts";

/** Asks a host which version of a name's machine it runs. */
export const RELEASE = "balsa.catalog.release";
/** A restore does not wait much longer for a silent host either. */
const RELEASE_MS = 1_000;

/** Asks a host to end its current uploads for a plan once they stall. */
export const PREEMPT = "balsa.catalog.preempt";
/** An upload that has sent nothing for this long gives way to a new mover. */
const STALLED_MS = 1_000;

/** A host that stays behind must not make a mover give up on a finished move. */
const SPREAD_MS = 2_000;

/** A backup that a mover is sending to this host. */
interface Upload {
  readonly planId: string;
  readonly ending: AbortController;
  /** When the restore began to wait for the next chunk, or `Infinity`. */
  waitingSince: number;
}

const GROUP_STATE = z.object({
  group: z.int(),
  bytes: z.number(),
  version: z.int(),
});
const NAME_STATE = z.object({
  deployment: z.string(),
  clusterId: z.int(),
  revision: z.optional(z.int()),
  /** Present if the name has a group that is not moving. */
  state: z.optional(GROUP_STATE),
  plan: z.optional(MOVE_PLAN),
  movedTo: z.optional(z.string()),
  /** True if the name's entry is older than a recovery of this cluster. */
  isRecovered: z.optional(z.boolean()),
});

/** The input and the output of each step. */
export const MOVE_STEPS = {
  describe: [z.null(), NAME_STATE],
  admit: [GROUP_STATE, z.null()],
  begin: [MOVE_PLAN, MOVE_PLAN],
  fence: [MOVE_PLAN, z.null()],
  inspect: [MOVE_PLAN, ARRIVAL],
  preempt: [MOVE_PLAN, z.null()],
  decide: [MOVE_PLAN, ARRIVAL],
  finish: [MOVE_PLAN, z.null()],
  cancel: [MOVE_PLAN, z.null()],
} as const;

export type MoveStep = keyof typeof MOVE_STEPS;
export type StepInput<S extends MoveStep> = z.infer<(typeof MOVE_STEPS)[S][0]>;
export type StepOutput<S extends MoveStep> = z.infer<(typeof MOVE_STEPS)[S][1]>;

type MoveSteps = {
  [S in MoveStep]: (
    name: string,
    input: StepInput<S>,
  ) => Promise<StepOutput<S>>;
};

/** A host's side of the protocol. `decisions/moves.ts` has its rules. */
export class Moves implements MoveSteps {
  readonly #groups: LocalGroups;
  readonly #steps: CallSteps;
  readonly #uploads = new Set<Upload>();

  constructor(steps: CallSteps) {
    this.#groups = steps.groups;
    this.#steps = steps;
  }

  /** Fails if the name has a group that cannot serve, and no move is under way. */
  async describe(name: string, _: null): Promise<StepOutput<"describe">> {
    const wait = await this.#catchUp(name);
    const entry = this.#findEntry(name);
    const isServed = entry?.stage === "active" && !entry.move;
    const member = isServed ? await this.#confirm(entry, wait) : undefined;
    const { fenced, stateBytes, versions } = member?.status() ?? {};
    const plan = moveOf(this.#findEntry(name));
    if (fenced && plan === undefined && entry === this.#findEntry(name)) {
      throw conflict(wait, LOST_PLAN);
    }
    return {
      ...this.#cluster,
      revision: this.#groups.list.revision,
      plan,
      movedTo: this.#groups.list.movedTo(name),
      isRecovered: entry && this.#groups.list.predatesRecovery(entry),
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
    await this.#steps.run(wait, decideAdmission, name);
    const { options } = this.#groups;
    const { catalog, host, machine } = options;
    if (machine.isFull || bytes > host.freeBytes) {
      const what = machine.isFull ? "catalog" : "disk";
      const reason = `the destination's ${what} is too full`;
      throw toError(wait, refuse("storeFull", reason));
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

  /** Restores the backup of a move's fenced group. */
  async receive(
    name: string,
    move: MovePlan,
    options: GroupRestoreOptions & {
      readonly backup: AsyncIterable<Uint8Array>;
    },
  ): Promise<LocalGroup> {
    // A recovery may have lost this cluster's decision on the plan.
    if (!mayDecide(this.#groups.list, name, move, this.#cluster)) {
      const wait = this.#steps.begin("move", name);
      throw conflict(wait, "this is not its destination, or was recovered");
    }
    const ending = new AbortController();
    const upload = { planId: move.id, ending, waitingSince: Infinity };
    const { clock } = this.#groups.options.host;
    const backup = trackWaits(options.backup, upload, clock);
    const { release, signal } = joinSignals(ending.signal, options.signal);
    const all = { ...options, backup, signal, timers: "keep" } as const;
    const purpose = { kind: "arrival", move } as const;
    this.#uploads.add(upload);
    try {
      return await restoreNamedGroup(this.#steps, name, all, purpose);
    } finally {
      this.#uploads.delete(upload);
      release();
    }
  }

  /**
   * Has every host end its current uploads for a plan once they stall, because
   * their movers have probably died. This decides nothing: it only frees the name
   * for another upload.
   */
  preempt(_: string, { id }: MovePlan): Promise<null> {
    const { catalog, host } = this.#groups.options;
    for (const { address } of catalog.status().members) {
      host.request(address, PREEMPT, id, { timeoutMs: STALLED_MS }).catch(noop);
    }
    return Promise.resolve(null);
  }

  /** See `PREEMPT`. */
  preemptUploads(planId: string): void {
    for (const upload of this.#uploads) {
      if (upload.planId === planId) void this.#endOnceStalled(upload);
    }
  }

  async #endOnceStalled(upload: Upload): Promise<void> {
    const { ended: signal, options: { host: { clock } } } = this.#groups;
    while (this.#uploads.has(upload) && !signal.aborted) {
      const leftMs = upload.waitingSince + STALLED_MS - clock.now();
      if (leftMs <= 0) {
        // After `overloaded`, a mover that is only slow waits instead of canceling.
        const message =
          "Cannot continue the restore: its upload has stalled, and another command continues the move";
        return upload.ending.abort(
          new RaftError("overloaded", message, { outcome: "notAppended" }),
        );
      }
      await sleep(Math.min(leftMs, STALLED_MS), { clock, signal });
    }
  }

  /** @param outcome `unknown` if the caller has already changed the list. */
  async inspect(
    name: string,
    plan: MovePlan,
    outcome?: "unknown",
  ): Promise<StepOutput<"inspect">> {
    const wait = await this.#catchUp(name, outcome);
    const { list } = this.#groups;
    const arrival = describeArrival(list, name, plan, this.#cluster);
    const entry = this.#findEntry(name);
    // A recovery may have kept the entry and lost the data. The source would then
    // delete the only copy.
    if (entry?.stage === "active" && arrival.verdict === "arrived") {
      await this.#confirm(entry, wait);
    }
    return arrival;
  }

  /** Refuses a plan for good, unless its group has been accepted. */
  async decide(name: string, plan: MovePlan): Promise<StepOutput<"decide">> {
    const wait = await this.#beginChange(name);
    if (mayDecide(this.#groups.list, name, plan, this.#cluster)) {
      await this.#steps.transact(decision(plan, null), wait);
    }
    return await this.inspect(name, plan, "unknown");
  }

  // The source.

  async begin(name: string, plan: MovePlan): Promise<MovePlan> {
    const wait = await this.#beginChange(name);
    return await this.#steps.run(wait, decideBegin, name, plan);
  }

  async fence(name: string, plan: MovePlan): Promise<null> {
    const wait = await this.#beginChange(name);
    const entry = findMoving(this.#groups.list, name, plan);
    if (entry === undefined) throw conflict(wait, "its move has ended");
    const member = await this.#untilStarted(entry, wait);
    await runStep(wait, member.fence("move", this.#steps.remaining(wait)));
    return null;
  }

  async finish(name: string, plan: MovePlan): Promise<null> {
    const wait = await this.#beginChange(name);
    await this.#steps.run(wait, decideFinish, name, plan);
    return await this.#spreadEnd(name, plan, wait);
  }

  /** Marks the move as canceled. `rollbacks.ts` then makes its group serve again. */
  async cancel(name: string, plan: MovePlan): Promise<null> {
    const wait = await this.#beginChange(name);
    await this.#steps.run(wait, decideCancel, name, plan);
    return await this.#spreadEnd(name, plan, wait);
  }

  /** If the move has ended, waits until no responsive host lists it any more. */
  async #spreadEnd(
    name: string,
    plan: MovePlan,
    wait: CatalogWait,
  ): Promise<null> {
    if (moveOf(this.#findEntry(name))?.id === plan.id) return null;
    const limits = this.#steps.resolveLimits({ timeoutMs: SPREAD_MS });
    const { revision } = this.#groups.list;
    await this.#steps.untilFollowed(name, revision, { ...wait, ...limits });
    return null;
  }

  // Both.

  get deployment(): string {
    return this.#groups.options.host.deployment;
  }

  get #cluster(): OwnCluster {
    const { clusterId } = this.#groups.options.catalog.status().conf;
    return { deployment: this.deployment, clusterId };
  }

  #findEntry(name: string): CatalogEntry | undefined {
    return this.#groups.list.all.get(name);
  }

  /** A change that fails after this may still commit. */
  async #beginChange(name: string): Promise<CatalogWait> {
    return { ...await this.#catchUp(name), outcome: "unknown" };
  }

  async #catchUp(
    name: string,
    outcome: "notAppended" | "unknown" = "notAppended",
  ): Promise<CatalogWait> {
    const wait = { ...this.#steps.begin("move", name), outcome };
    await this.#steps.catchUp(wait);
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
    throw conflict(wait, "another call has deleted, replaced or moved it");
  }

  /** Returns the member once its group has shown a quorum, even if it is fenced. */
  async #confirm(entry: ActiveEntry, wait: CatalogWait): Promise<LocalGroup> {
    const member = await this.#untilStarted(entry, wait);
    const barrier = member.barrier(this.#steps.remaining(wait));
    await runStep(wait, barrier).catch((error) => {
      if (!isRaftError(error, "groupMoving")) throw error;
    });
    return member;
  }
}

async function* trackWaits(
  chunks: AsyncIterable<Uint8Array>,
  upload: Upload,
  clock: Clock,
): AsyncGenerator<Uint8Array, void, undefined> {
  upload.waitingSince = clock.now();
  for await (const chunk of chunks) {
    upload.waitingSince = Infinity;
    yield chunk;
    upload.waitingSince = clock.now();
  }
  upload.waitingSince = Infinity;
}

function conflict(wait: CatalogWait, reason: string): RaftError {
  return toError(wait, refuse("conflict", reason));
}
