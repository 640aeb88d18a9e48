/**
 * Captures the groups that the admin app serves.
 *
 * @module
 */
import { backUpGroups as backUp } from "../host/group_backup.ts";
import type { BackupOptions } from "../host/options.ts";
import type { GroupBackup } from "../host/snapshots/backup.ts";
import type { HostView } from "./host_view.ts";

/** Time until the next check whether a new group has started. */
const POLL_MS = 50;

/** @throws {RaftError} If a group cannot be captured. */
export async function backUpGroups(
  view: HostView,
  options: BackupOptions & { readonly timeoutMs: number },
): Promise<GroupBackup> {
  const list = () =>
    view.list().slice(1).map(({ group, name, raftGroup }) => ({
      name: name ?? group,
      group: raftGroup,
      async member() {
        const deadline = performance.now() + options.timeoutMs;
        while (view.find(group)?.group !== raftGroup) {
          if (performance.now() >= deadline) return undefined;
          await view.pause(POLL_MS);
        }
        return view.find(group);
      },
    }));
  return await backUp(view.get(), list, options);
}
