/**
 * Executes the operations of a scenario.
 *
 * @module
 */
import type { MemberId } from "../../../src/core/mod.ts";
import type { KitChange, KitError, KitId, Operation } from "./kit_types.ts";
import type { StorageWork } from "./storage_work.ts";
import { proposeEmptyInstead, stepAll, type World } from "./world.ts";
import { toCommand } from "./translate.ts";

/** Maximum number of rounds in `stabilize`. */
const MAX_ROUNDS = 10_000;

type OperationOf<Op extends Operation["op"]> = Extract<
  Operation,
  { readonly op: Op }
>;

/** Executes one operation. `world.trace` records the effects. */
export function perform(
  world: World,
  work: StorageWork,
  operation: Operation,
): void {
  switch (operation.op) {
    case "start":
      for (const id of operation.nodes) world.start(id, operation);
      return;
    case "restart":
      work.forget(operation.node);
      world.member(operation.node).restart();
      return;
    case "tick": {
      const member = world.member(operation.node);
      for (let i = 0; i < operation.count; i++) member.tick();
      return;
    }
    case "propose":
      world.trace.error = propose(world, operation);
      return;
    case "propose-conf-change":
      world.trace.error = proposeConfChange(world, operation);
      return;
    case "deliver":
      for (const id of operation.to ?? []) world.deliver(id, operation.type);
      for (const id of operation.drop ?? []) world.drop(id, operation.type);
      return;
    case "process-ready":
      for (const id of operation.nodes) work.processReady(id);
      return;
    case "process-append":
      for (const id of operation.nodes) work.processAppend(id);
      return;
    case "process-apply":
      for (const id of operation.nodes) work.processApply(id);
      return;
    case "stabilize":
      stabilize(world, work, operation.nodes ?? world.ids);
      return;
    case "step": {
      const { message } = operation;
      const receiver = world.member(message.to);
      world.trace.error = stepAll(receiver, world.translator, message);
      return;
    }
    case "compact":
      world.member(operation.node).compact(operation.upTo);
      return;
    case "send-snapshot":
      sendSnapshot(world, operation);
      return;
    case "read-index":
      readIndex(world, work, operation);
      return;
    default:
      askCore(world, operation);
  }
}

/** Executes an operation that is a single call of the core. */
function askCore(
  world: World,
  operation: OperationOf<
    | "campaign"
    | "forget-leader"
    | "transfer-leader"
    | "report-unreachable"
    | "report-snapshot"
    | "set-election-timeout"
  >,
): void {
  const member = world.member(operation.node);
  const { node } = member;
  switch (operation.op) {
    case "campaign":
      return node.campaign();
    case "forget-leader":
      return node.forgetLeader();
    case "transfer-leader":
      node.transferLeadership(operation.to);
      return;
    case "report-unreachable":
      return node.reportUnreachable(operation.peer);
    case "report-snapshot":
      return node.reportSnapshot(
        operation.peer,
        operation.status === "finish",
      );
    case "set-election-timeout":
      return member.setElectionTimeout(operation.ticks);
    default: {
      const unreachable: never = operation;
      return unreachable;
    }
  }
}

function propose(
  world: World,
  { node, data }: OperationOf<"propose">,
): KitError | undefined {
  const outcome = world.member(node).node.propose([toCommand(data)]);
  return outcome.type === "dropped" ? "proposal-dropped" : undefined;
}

function proposeConfChange(
  world: World,
  { node, version, transition, changes }: OperationOf<"propose-conf-change">,
): KitError | undefined {
  const member = world.member(node);
  const change: KitChange = transition === undefined
    ? { version, changes }
    : { version, transition, changes };
  const outcome = member.node.proposeConfChange(
    world.translator.changeFromKit(change),
  );
  return outcome.type === "dropped" ? proposeEmptyInstead(member) : undefined;
}

/**
 * Answers a read immediately if the node has a lease. Otherwise, passes the
 * read to the core. In a real member, the host does this.
 */
function readIndex(
  world: World,
  work: StorageWork,
  { node: id, context }: OperationOf<"read-index">,
): void {
  const member = world.member(id);
  const { node } = member;
  if (member.holdsLease) work.answer(id, { index: node.commitIndex, context });
  else node.readIndex(world.translator.contextFromKit(context));
}

/** Processes Readys and delivers messages until no work is left. */
function stabilize(
  world: World,
  work: StorageWork,
  ids: readonly KitId[],
): void {
  for (let round = 0; round < MAX_ROUNDS; round++) {
    let done = 0;
    for (const id of ids) done += Number(work.processReady(id));
    for (const id of ids) done += world.deliver(id);
    for (const id of ids) while (work.processAppend(id)) done++;
    for (const id of ids) while (work.processApply(id)) done++;
    if (done === 0) return;
  }
  throw new Error(
    `Cannot stabilize the nodes: there is still work after ${MAX_ROUNDS} rounds`,
  );
}

/** Sends a snapshot that the core did not request. */
function sendSnapshot(
  world: World,
  { from, to }: { readonly from: MemberId; readonly to: MemberId },
): void {
  const sender = world.member(from);
  world.send([{
    type: "installSnapshot",
    from,
    to,
    term: sender.node.term,
    snapshot: sender.snapshot(),
  }]);
}
