/**
 * The source's side of a move, for tests that need no destination.
 *
 * @module
 */
import type { RaftHost } from "@balsa/raft";
import type { MovePlan } from "../../../src/catalog/list/entries.ts";
import { findCatalog } from "../../../src/catalog/host_catalog.ts";
import type { StepOutput } from "../../../src/catalog/moves.ts";
import { present } from "../present.ts";
import { until } from "../waiting.ts";

export interface HeldMove {
  readonly plan: MovePlan;
  finish(): Promise<unknown>;
  /** Resolves once the group serves again. */
  cancel(): Promise<unknown>;
}

/** Begins or resumes a move, and leaves it unfinished once the group is fenced. */
export async function holdMove(
  host: RaftHost,
  name: string,
  { clusterId = 1, to = "west" } = {},
): Promise<HeldMove> {
  const { moves } = present(findCatalog(host));
  const describe = () => moves.describe(name, null);
  const begin = async ({ state }: StepOutput<"describe">) => {
    const { group } = present(state);
    return await moves.begin(name, {
      id: `move-${group}`,
      group,
      to,
      clusterId,
    });
  };
  const found = await describe();
  const plan = found.plan ?? await begin(found);
  await moves.fence(name, plan);
  return {
    plan,
    finish: () => moves.finish(name, plan),
    async cancel() {
      await moves.cancel(name, plan);
      await until(async () => (await describe()).plan === undefined);
    },
  };
}
