/**
 * What a member is built from.
 *
 * @module
 */
import type { RawNode } from "../../core/raw_node.ts";
import type { MachineRunner } from "../../rsm/machine_runner.ts";
import type { HostEngine } from "../engine/host_engine.ts";
import type { GroupSettings } from "../options.ts";

/** The subset of `MemberContext` that exists before its own components do. */
export interface MemberParts {
  readonly core: RawNode;
  readonly engine: HostEngine;
  readonly runner: MachineRunner<unknown, unknown, unknown, unknown>;
  readonly settings: GroupSettings;
}
