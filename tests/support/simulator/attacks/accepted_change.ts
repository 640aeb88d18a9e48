/**
 * Checks the membership changes that a core accepts from the attacks.
 *
 * @module
 */
import type {
  ChangeGuard,
  ConfChange,
  ConfState,
  MemberId,
} from "../../../../src/core/types.ts";
import { fail } from "../../../../src/simulator/base/violation.ts";
import { rolesAfter } from "../../../../src/simulator/checks/conf_model.ts";

export interface AcceptedChange {
  readonly leader: MemberId;
  /** The leader's configuration when it accepted the change. */
  readonly conf: ConfState;
  readonly change: ConfChange;
  readonly guard: ChangeGuard;
  /** Members that hold at least one log entry, as far as the leader knew. */
  readonly holders: readonly MemberId[];
}

/**
 * Checks a configuration change that a leader accepted. The expected version
 * must match (H90). Removed ids must stay removed (H80). A majority of the new
 * voters must hold at least one log entry (H81).
 */
export function checkAcceptedChange(taken: AcceptedChange): void {
  const { leader, conf, change, guard, holders } = taken;
  const { expect, force } = guard;
  if (expect !== undefined && expect !== conf.version) {
    fail(
      "changeRules",
      `Leader ${leader} accepted a change that expects configuration ${expect}, but its configuration is ${conf.version}`,
    );
  }
  const back = change.steps.find(({ id }) => conf.removed.includes(id));
  if (back !== undefined) {
    fail(
      "changeRules",
      `Leader ${leader} accepted a change (${back.type}) of member ${back.id}, which was removed`,
    );
  }
  const { voters } = rolesAfter(conf, change);
  const grown = voters.filter((id) =>
    id === leader || conf.voters.includes(id) || holders.includes(id)
  );
  if (force === true || change.steps.length === 0) return;
  if (grown.length > voters.length / 2) return;
  fail(
    "changeRules",
    `Leader ${leader} accepted a change to the voters ${voters}, but only ${grown} of them hold log entries`,
  );
}
