/**
 * Decides how a move ends, from the destination's response and the operator's orders.
 *
 * The source serves again only if no other cluster can. The operator has to name
 * each cluster that may have the group and cannot be asked. An error, or a response
 * from another cluster, proves nothing about it: the URL may be wrong.
 *
 * @module
 */
import type { MovePlan } from "../../../catalog/list/entries.ts";
import type { StepOutput } from "../../../catalog/moves.ts";
import { type Flags, formatCommand } from "../../../util/quote_words.ts";

/** What the operator has asked for. See `MoveGroupOptions`. */
export interface Orders {
  readonly name: string;
  /** The destination's URLs, as advice prints them. */
  readonly urls: string;
  /** The other flags that a suggested command needs to reach both clusters. */
  readonly connection?: Flags | undefined;
  readonly cancel: boolean;
  readonly force: boolean;
  readonly lost: readonly string[];
}

/** Repeating the same command would not help. The message says what does. */
export class Undecided extends Error {}

/** @throws {Undecided} Unless a destination that cannot be reached is declared lost. */
export function judgeSilence(
  orders: Orders,
  { to }: MovePlan,
  { error, responder }: { error: Error; responder: string | undefined },
): void {
  if (responder !== undefined) {
    throw new Undecided(
      `${error.message}. A member responds at ${responder}, so run: ${
        formatMove({ ...orders, urls: responder }, { cancel: true })
      }`,
    );
  }
  requireInvolved(orders, [to]);
  if (orders.lost.includes(to)) return;
  // A wrong port looks like a dead cluster, and a pasted command would then leave
  // two copies. So this message has none.
  throw new Undecided(
    `${error.message}. "${to}" may be serving the group, so check the host and port of the URL, and try its other hosts. Only if "${to}" is shut down for good, see docs/runbooks/tenants.md`,
  );
}

/**
 * Returns the deployment that has the group, or `undefined` if the source may serve
 * it again.
 *
 * @throws {Undecided} If the response leaves a doubt that the orders do not settle.
 */
export function judge(
  orders: Orders,
  plan: MovePlan,
  { arrival, source }: {
    readonly arrival: StepOutput<"decide">;
    readonly source: StepOutput<"describe">;
  },
): string | undefined {
  const { cancel, force, lost } = orders;
  const { deployment, hasName, movedTo, verdict } = arrival;
  if (deployment === source.deployment) {
    throw new Undecided(
      `it is moving to "${plan.to}", but the destination's URL leads to the source`,
    );
  }
  const isOther = deployment !== plan.to ||
    (arrival.clusterId ?? plan.clusterId) !== plan.clusterId;
  if (!isOther && lost.includes(plan.to)) {
    throw new Undecided(
      `"${plan.to}" is not lost, because it responds. Run: ${
        formatMove(orders, { cancel })
      }`,
    );
  }
  requireInvolved(orders, [plan.to, movedTo]);
  const isReturned = movedTo === source.deployment;
  // The group may have returned to the source, whose recovery has lost it since.
  const isGone = !hasName && movedTo !== undefined &&
    (isReturned || source.isRecovered === true);
  if (verdict === "arrived" && !isGone) {
    if (!cancel) return deployment;
    throw new Undecided(
      `"${deployment}" already serves it. Finish the move without --cancel, and then move it back`,
    );
  }
  const hasCopy = arrival.hasCopy || verdict === "arrived";
  if (verdict === "refused" && !hasCopy) return undefined;

  // Only a recovery of the destination can give another cluster a verdict.
  const absent = isOther && verdict === "unknown" ? [plan.to] : [];
  const rivals = movedTo && !isReturned ? [...absent, movedTo] : absent;
  const mayFinish = hasCopy && !isReturned;
  const mayCancel = !hasName || verdict === "refused" && movedTo === undefined;
  const areLost = (names: string[]) => names.every((one) => lost.includes(one));
  if (!cancel && mayFinish && force && areLost(absent)) return deployment;
  const isConfirmed = rivals.length > 0 ? areLost(rivals) : force;
  if (cancel && mayCancel && isConfirmed) return undefined;
  const choices = { absent, mayCancel, mayFinish, rivals };
  const doubt = describeDoubt(arrival, plan, absent.length > 0);
  throw new Undecided([doubt, ...advise(orders, arrival, choices)].join(". "));
}

interface Choices {
  /** The clusters that must be declared lost to finish. */
  readonly absent: readonly string[];
  /** The clusters that must be declared lost to cancel. */
  readonly rivals: readonly string[];
  readonly mayFinish: boolean;
  /** False if the destination's group has to be deleted first. */
  readonly mayCancel: boolean;
}

function advise(
  orders: Orders,
  { deployment, movedTo, unclaimed }: StepOutput<"decide">,
  { absent, mayCancel, mayFinish, rivals }: Choices,
): string[] {
  const advice = unclaimed === undefined ? [] : [unclaimed];
  if (movedTo !== undefined) {
    advice.push(
      `"${deployment}" has begun or finished a move of this name to "${movedTo}". If that move is unfinished, end it first. If "${movedTo}" is this source before a recovery, the source may have the only copy`,
    );
  }
  if (mayFinish) {
    advice.push(
      `If a copy with all of the source's writes is served elsewhere, delete the source's copy with: ${
        formatMove(orders, { force: true, lost: absent })
      }`,
    );
  }
  const conditions = rivals
    .map((one) =>
      `make sure that "${one}" never serves or passes on the group, `
    );
  if (!mayCancel) conditions.push(`delete the group in "${deployment}", `);
  const flags = { cancel: true, force: rivals.length === 0, lost: rivals };
  advice.push(
    `To serve the source's copy again, without the writes that were accepted elsewhere, ${
      conditions.join("")
    }${conditions.length > 0 ? "and " : ""}run: ${formatMove(orders, flags)}`,
  );
  return advice;
}

function describeDoubt(
  { deployment, verdict }: StepOutput<"decide">,
  { to }: MovePlan,
  isOther: boolean,
): string {
  if (isOther) {
    return `it is moving to "${to}", but the destination's URL leads to another cluster, "${deployment}". Check the URL, unless "${to}" is lost or was recovered as that cluster`;
  }
  if (verdict === "arrived") return `it has arrived in "${deployment}"`;
  return verdict === "refused"
    ? `"${deployment}" has refused this move, but got a group with this name in another way`
    : `"${deployment}" was repaired or has deleted the group, and cannot confirm whether it has arrived`;
}

function requireInvolved(
  { lost }: Orders,
  involved: readonly [string, ...(string | undefined)[]],
): void {
  const stranger = lost.find((one) => !involved.includes(one));
  if (stranger === undefined) return;
  throw new Undecided(
    `"${stranger}" is declared lost, but the group is moving to "${
      involved[0]
    }"`,
  );
}

function formatMove({ connection, name, urls }: Orders, flags: Flags): string {
  const all = { to: urls, ...flags, ...connection };
  return formatCommand("groups move", [name], all);
}
