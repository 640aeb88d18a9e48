/**
 * Checks the order, the effects and the results of the commands in the scenario
 * `remote`, in every history of the group.
 *
 * @module
 */
import type { RaftError } from "../../../../../src/contracts/errors.ts";
import { fail } from "../../../../../src/simulator/base/violation.ts";
import { present } from "../../../present.ts";
import type { Deployment } from "../deployment.ts";
import type { JournalEffect, JournalObserver } from "./journal.ts";
import type { CommandPlan } from "./plans.ts";

export interface Command extends CommandPlan {
  readonly id: number;
  authorizeCount: number;
  /** True once `authorize` has admitted it, or denied it. */
  wasAdmitted: boolean;
  wasDenied: boolean;
  /** True once a request that can run it has left the client. */
  wasSent: boolean;
  /** The log that its latest request has named. */
  historyId?: string | undefined;
  /** When its client last moved it to the log of a restore or a move. */
  followedAt?: number;
  hasEffect: boolean;
  /** The code of the error that had the outcome `notAppended`. */
  notAppendedAs?: string;
}

interface AppliedEffect extends JournalEffect {
  readonly appliedAt: number;
  /** The id of each user's newest command in its history. */
  readonly newest: Readonly<Record<string, number>>;
}

interface Acknowledgment {
  readonly effect: AppliedEffect;
  readonly user: string;
  readonly at: number;
}

/** A restore may discard what was applied between its backup and its end. */
interface DiscardedSpan {
  readonly from: number;
  readonly through: number;
}

export class Ledger implements JournalObserver {
  readonly commands: Command[] = [];
  readonly discarded: DiscardedSpan[] = [];
  readonly #deployment: Deployment;
  readonly #effects = new Map<number, AppliedEffect>();
  readonly #acknowledged: Acknowledgment[] = [];
  #lastToken = 0;

  constructor(deployment: Deployment) {
    this.#deployment = deployment;
  }

  add(plan: CommandPlan): Command {
    const command = {
      ...plan,
      id: this.commands.length,
      authorizeCount: 0,
      wasAdmitted: false,
      wasDenied: false,
      wasSent: false,
      hasEffect: false,
    };
    this.commands.push(command);
    return command;
  }

  newToken(): number {
    return ++this.#lastToken;
  }

  applied(effect: JournalEffect): void {
    if (this.#effects.has(effect.token)) return;
    try {
      this.#record(effect);
    } catch (violation) {
      // The host would catch it, and stop only one member.
      this.#deployment.time.fail(violation);
    }
  }

  acknowledged({ id, user }: Command, token: number): void {
    const effect = this.#effects.get(token);
    if (effect?.id !== id) {
      fail(
        "exactlyOnce",
        `Command ${id} got the result of ${
          effect ? `command ${effect.id}` : "an entry that is not applied"
        }`,
      );
    }
    this.#acknowledged.push({ effect, user, at: this.#deployment.time.now });
  }

  failed(command: Command, { code, message, outcome }: RaftError): void {
    const { id, wasDenied, wasSent } = command;
    const isWrong = outcome === undefined || code === "forbidden" &&
        (!wasDenied || wasSent && outcome !== "unknown");
    if (isWrong) {
      fail(
        "exactlyOnce",
        `Command ${id} failed with ${code} and the outcome ${outcome}: ${message}`,
      );
    }
    if (outcome === "notAppended") command.notAppendedAs = code;
    checkNotAppended(command);
  }

  /** Checks that only restores have taken acknowledged commands out of the last history. */
  checkDurable(lastToken: number): void {
    const kept = new Set<AppliedEffect>();
    let effect = this.#effects.get(lastToken);
    for (; effect; effect = this.#effects.get(effect.previous)) {
      kept.add(effect);
    }
    const lost = this.#acknowledged.find(({ effect }) =>
      !kept.has(effect) &&
      !this.discarded.some(({ from, through }) =>
        from <= effect.appliedAt && effect.appliedAt <= through
      )
    );
    if (lost === undefined) return;
    fail(
      "acknowledgedDurable",
      `The acknowledged command ${lost.effect.id} is lost`,
    );
  }

  #record(effect: JournalEffect): void {
    const { time } = this.#deployment;
    const { caller, id, previous, token } = effect;
    const command = present(this.commands[id]);
    const { followedAt = Infinity, user } = command;
    const newest = previous ? present(this.#effects.get(previous)).newest : {};
    const before = newest[user] ?? -1;
    if (before === id) {
      fail("exactlyOnce", `Command ${id} ran twice in one history`);
    }
    if (before > id) {
      fail("callOrder", `Command ${id} ran after command ${before} of ${user}`);
    }
    // A response from a replaced log cannot recall what has left for the new one.
    const later = this.#acknowledged.find((it) =>
      it.user === user && it.effect.id >= id && it.at < followedAt
    );
    if (later !== undefined) {
      fail(
        "callOrder",
        `Command ${id} ran after command ${later.effect.id} of ${user} was acknowledged in another history`,
      );
    }
    if (!command.wasAdmitted || caller !== command.caller) {
      fail("exactlyOnce", `Command ${id} ran for ${caller} without permission`);
    }
    command.hasEffect = true;
    checkNotAppended(command);
    this.#effects.set(token, {
      ...effect,
      appliedAt: time.now,
      newest: { ...newest, [user]: id },
    });
  }
}

function checkNotAppended({ hasEffect, id, notAppendedAs }: Command): void {
  if (!hasEffect || notAppendedAs === undefined) return;
  fail(
    "acknowledgedDurable",
    `Command ${id} failed with ${notAppendedAs} and the outcome notAppended, but took effect`,
  );
}
