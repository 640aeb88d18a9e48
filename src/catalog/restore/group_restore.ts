/**
 * The steps of a `create` call with a backup: begin a draft, build it, accept
 * it, and wait until it is promoted to its real name. If the call fails before
 * the acceptance, the hosts cancel the draft. After the acceptance, they finish
 * the restore.
 *
 * @module
 */
import { isRaftError, RaftError, withAction } from "../../contracts/errors.ts";
import type { GroupId } from "../../core/types.ts";
import { scaleToElections } from "../../host/access.ts";
import {
  callRefused,
  type CallSteps,
  type CatalogWait,
  groupExists,
  refuseMoved,
  refuseMoving,
  runStep,
} from "../calls/call_steps.ts";
import { DraftBuilder } from "./draft_builder.ts";
import { acceptance, drafting, nextRevision } from "../list/changes.ts";
import {
  type CatalogEntry,
  type CatalogReceipt,
  type Draft,
  draftOf,
  groupOf,
  isEnding,
  ISSUED_ABOVE,
  type KeyedCall,
  moveOf,
  type MovePlan,
} from "../list/entries.ts";
import type { BackupStream } from "./group_backup.ts";
import type { LocalGroups } from "../reconcile/local_groups.ts";
import type { CreateGroupOptions } from "../types.ts";

/** How long the group that a restore replaces gets to confirm its quorum. */
const CONFIRM_MS = 10_000;
const IF_FAILED =
  "If the old group has failed permanently, force its deletion (`balsa groups delete --force`), and restore again";

/** The options of `create`, and one that only a move can set. */
export interface GroupRestoreOptions extends CreateGroupOptions {
  /** The move that arrives, or with `replace`, the one that is canceled. */
  readonly move?: MovePlan | undefined;
}

interface RestoreCall {
  readonly name: string;
  readonly backup: BackupStream;
  readonly options: GroupRestoreOptions;
  readonly wait: CatalogWait;
}

export class GroupRestore {
  readonly #groups: LocalGroups;
  readonly #steps: CallSteps;
  readonly #call: RestoreCall;
  readonly #keyed: KeyedCall | undefined;
  #wait: CatalogWait;

  constructor(
    groups: LocalGroups,
    steps: CallSteps,
    call: RestoreCall,
  ) {
    this.#groups = groups;
    this.#steps = steps;
    this.#call = call;
    const names = JSON.stringify([call.name, call.options.from ?? call.name]);
    this.#keyed = steps.identify(`restore ${names}`, call.options);
    this.#wait = { ...call.wait, outcome: "notAppended" };
  }

  /** Returns a revision at which the name was taken for this restore. */
  async run(): Promise<number> {
    const [groups, steps] = [this.#groups, this.#steps];
    for (;;) {
      const now = groups.options.host.clock.wallNow();
      const command = nextRevision(groups.entries.expiredReceipts(now));
      const { revision } = await steps.transact(command, this.#wait);
      const receipt = this.#findReceipt();
      if (receipt !== undefined) return receipt.revision;
      const group = ISSUED_ABOVE + revision;
      const drafted = await groups.whileBuilding(
        group,
        () => this.#attempt(group),
      );
      if (drafted !== undefined) return drafted;
      await steps.until(
        this.#wait,
        () => this.#isBusy ? "another call is changing it" : null,
      );
    }
  }

  #findReceipt(): CatalogReceipt | undefined {
    return this.#keyed && this.#steps.findReceipt(this.#keyed, this.#wait);
  }

  get #old(): CatalogEntry | undefined {
    return this.#groups.entries.all.get(this.#call.name);
  }

  get #draft(): CatalogEntry | undefined {
    return this.#groups.entries.all.get(draftOf(this.#call.name));
  }

  get #isBusy(): boolean {
    return this.#draft !== undefined ||
      (this.#old?.stage ?? "active") !== "active";
  }

  /** Returns the draft's first revision, or `undefined` if another call came first. */
  async #attempt(group: GroupId): Promise<number | undefined> {
    const { name, options } = this.#call;
    const { id: builder } = this.#groups.options.catalog;
    if (options.replace && !this.#isBusy) await this.#confirmOld();
    if (this.#isBusy) return undefined;
    this.#checkName();
    const { revision, succeeded } = await this.#steps.transact(
      drafting(
        name,
        this.#old,
        { stage: "restoring", builder, group },
        { mayHaveMoved: options.force || options.move !== undefined },
      ),
      this.#wait,
    );
    // Check the receipt again. A deletion with the same idempotency key may
    // have committed just before the draft, and so did not cancel it.
    if (!succeeded || this.#findReceipt()) return undefined;
    await runStep(this.#wait, this.#build(group));
    await this.#steps.until(
      this.#wait,
      () =>
        groupOf(this.#draft) === group && !isEnding(this.#old)
          ? `the switch needs a quorum of the catalog and of the old and the new group. ${IF_FAILED}`
          : null,
    );
    return revision;
  }

  /** @throws {RaftError} Unless the options allow this restore to take the name. */
  #checkName(): void {
    const { name, options: { force, move, replace } } = this.#call;
    const [old, wait] = [this.#old, this.#wait];
    if (!force && !move) refuseMoved(wait, this.#groups.entries.movedTo(name));
    refuseMoving(wait, old);
    if (old === undefined && replace) {
      throw callRefused(
        wait,
        "unknownGroup",
        "this cluster has no group with this name, so there is nothing to replace. To create it, leave out the option `replace`",
      );
    }
    if (old && move && !(replace && groupOf(old) === move.group)) {
      throw groupExists(wait);
    }
    if (old === undefined || replace) return;
    throw groupExists(
      wait,
      ". To replace it, and lose all writes that are not in the backup, use the option `replace`",
    );
  }

  /**
   * Checks that the group to be replaced can commit its fence. An accepted
   * restore cannot be canceled, so it would wait for a group that has failed, and
   * then discard that group the moment it is repaired.
   */
  async #confirmOld(): Promise<void> {
    const old = this.#old;
    if (old?.stage !== "active") return;
    refuseMoving(this.#wait, old);
    const { catalog, host } = this.#groups.options;
    const deadline = Math.min(
      this.#wait.deadline,
      // The old group may have to elect a leader first.
      host.clock.now() +
        scaleToElections(CONFIRM_MS, this.#groups.findMember(old) ?? catalog),
    );
    const wait = { ...this.#wait, deadline };
    const find = () => this.#groups.findMember(old);
    await this.#steps.until(
      wait,
      () =>
        find() || this.#old !== old
          ? null
          : `the old group does not run on this host. ${IF_FAILED}`,
    );
    await find()?.barrier(this.#steps.remaining(wait)).catch((cause) => {
      wait.signal?.throwIfAborted();
      if (!isRaftError(cause)) throw cause;
      if (this.#old !== old) return;
      if (cause.code === "groupMoving") {
        if (moveOf(old) || this.#call.options.force) return;
        throw callRefused(
          wait,
          cause.code,
          "the old group is fenced because it may have moved to another cluster, but the catalog has no record of that move. If no other cluster serves the group, use the option `force`",
        );
      }
      const reason =
        `the old group is unavailable, so it cannot be replaced (${cause.message}). ${IF_FAILED}`;
      throw withAction(cause, wait.action, { outcome: "notAppended", reason });
    });
  }

  /** Fills the draft, and accepts it. */
  async #build(group: GroupId): Promise<void> {
    const { backup, name, options } = this.#call;
    const request = { ...options, ...this.#wait, group, name };
    const builder = new DraftBuilder(this.#groups, request);
    let advance = (): string | null => "the backup is still loading";
    const { clock } = this.#groups.options.host;
    const loading = builder.load(backup.chunks(clock)).then(
      () => advance = () => builder.advance(),
      (error) =>
        advance = () => {
          throw error;
        },
    );
    try {
      await this.#steps.until(this.#wait, () => {
        this.#requireDraft(group);
        this.#requireArrival(group);
        return advance();
      });
    } finally {
      backup.close();
      await loading;
    }
    await this.#confirmOld();
    const draft = this.#requireDraft(group);
    this.#wait = { ...this.#wait, outcome: "unknown" };
    const arrival = this.#arrival;
    const { succeeded } = await this.#steps.transact(
      acceptance(draft, builder.firstTerm, { arrival, keyed: this.#keyed }),
      this.#wait,
    );
    if (!succeeded) this.#requireDraft(group);
    this.#requireArrival(group);
  }

  get #arrival(): MovePlan | undefined {
    const { move, replace } = this.#call.options;
    return replace ? undefined : move;
  }

  /** @throws {RaftError} If this cluster has decided the move without this draft. */
  #requireArrival(group: GroupId): void {
    const decided = this.#arrival &&
      this.#groups.entries.arrivalOf(this.#arrival);
    if (decided === undefined || decided === group) return;
    throw new RaftError(
      "conflict",
      "Another call has finished or canceled the move",
    );
  }

  /** @throws {RaftError} If the draft has been canceled. */
  #requireDraft(group: GroupId): Draft & { readonly stage: "restoring" } {
    const draft = this.#draft;
    const isOwn = draft?.stage === "restoring" && draft.group === group;
    if (isOwn && !isEnding(this.#old)) return draft;
    throw this.#groups.entries.fateOf(group) === "abandoned"
      ? new RaftError(
        "unreachable",
        "The catalog's leader has canceled the restore, because this host did not respond",
      )
      : new RaftError(
        "groupDeleted",
        "The restore was canceled, or its name was deleted",
      );
  }
}
