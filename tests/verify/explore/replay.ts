/**
 * Executes a list of actions on real cores, without the data structures of the
 * search. A violation that the search found must occur again.
 *
 * @module
 */
import type { MemberId } from "../../../src/core/mod.ts";
import type { Action } from "./actions.ts";
import type { Scenario } from "./bounds.ts";
import { checkAll, checkMember, collectFacts, type Facts } from "./checks.ts";
import { type Hooks, Member } from "./member.ts";
import { messageKey } from "./stable.ts";

/**
 * Executes actions and checks the state after each one.
 *
 * @param onState Called after each action with the data for the checks.
 * @throws {Violation} If a property does not hold.
 * @throws {InvariantError} If an invariant of a core is broken.
 * @throws {TypeError} If an action delivers a message that was not sent.
 */
export function replay(
  scenario: Scenario,
  actions: readonly Action[],
  hooks: Hooks = {},
  onState: (action: Action, facts: readonly Facts[]) => void = () => {},
): void {
  const members = new Map<MemberId, Member>(
    scenario.ids.map((id) => [id, new Member(id, scenario, hooks)]),
  );
  const sent = new Set<string>();
  for (const action of actions) {
    const { id, input, disk } = action;
    const member = members.get(id);
    if (member === undefined) {
      throw new TypeError(`Cannot replay: there is no member ${id}`);
    }
    if (input.type === "deliver" && !sent.has(messageKey(input.message))) {
      throw new TypeError(
        `Cannot replay: the message ${messageKey(input.message)} was not sent`,
      );
    }
    member.perform(input, disk);
    for (const message of member.takeSent()) sent.add(messageKey(message));
    const facts = [...members.values()].map((one) => ({
      ...collectFacts(one),
      id: 0,
    }));
    onState(action, facts);
    for (const one of facts) checkMember(one);
    checkAll(facts);
  }
}
