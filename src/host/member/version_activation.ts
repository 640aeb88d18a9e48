/**
 * Commits the lowest `commandVersion` of all members, so that a new command is
 * used only once every member can apply it.
 *
 * @module
 */
import { encodeControlEntry } from "../../rsm/control_entries.ts";
import { EXEMPT } from "../limits/load_shedder.ts";
import type { Proposals } from "../writes/proposals.ts";
import type { MemberContext } from "../context/context.ts";

/** Does nothing for a machine with `fork`, whose effects raise its version. */
export class VersionActivation {
  readonly #context: MemberContext;
  readonly #proposals: Pick<Proposals<unknown>, "add">;
  #isPending = false;

  constructor(
    context: MemberContext,
    proposals: Pick<Proposals<unknown>, "add">,
  ) {
    this.#context = context;
    this.#proposals = proposals;
  }

  /** Called at each tick of a leader that has committed an entry in its term. */
  tick(now: number): void {
    const { core, electionMs, engine, group, peers, runner, settings } =
      this.#context;
    const { own = 1, stored = 1 } = runner.versions ?? {};
    if (this.#isPending || runner.canFork || own === stored) return;
    // A witness applies no commands, so its release does not matter. A host that
    // has yet to join the group counts as silent.
    const hosts = engine.directory.listHosts(group).filter(({ role }) =>
      role !== "witness"
    );
    const others = [...core.conf.addresses, ...hosts].filter(({ id }) =>
      id !== core.id && !core.conf.witnesses.includes(id)
    );
    const versions = others.map(({ id }) => {
      const silentMs = peers.lastContactMs(id, now) ?? Infinity;
      // A silent member may have been rolled back since its last message.
      return silentMs >= electionMs ? 1 : peers.versionOf(id) ?? 1;
    });
    const version = Math.min(own, ...versions);
    if (version <= stored) return;
    this.#isPending = true;
    const settled = () => {
      this.#isPending = false;
    };
    this.#proposals.add(encodeControlEntry({ type: "version", version }), {
      deadline: now + settings.timeoutMs,
      forward: false,
      signal: undefined,
      ticket: EXEMPT,
    }).then(settled, settled);
  }
}
