/** Performs the tasks of the webhook service, because handlers must not do I/O. */
import type { GroupOf } from "@balsa/raft";
import type { newWebhooks } from "./machine.ts";

const MAX_ATTEMPTS = 5;

export interface Outside {
  fetch(url: string, init: RequestInit): Promise<Response>;
  mailLink(email: string, caller: string): Promise<void> | void;
}

export function work(
  member: GroupOf<typeof newWebhooks>,
  outside: Outside,
): Promise<void> {
  return member.work({
    async mailLink({ caller, email }, { attempt }) {
      if (attempt <= MAX_ATTEMPTS) await outside.mailLink(email, caller);
    },
    async deliver({ body, id, tenant, url }, { attempt, key, signal }) {
      if (attempt > MAX_ATTEMPTS) return { tenant, id, isSent: false };
      const response = await outside.fetch(url, {
        method: "POST",
        // After a failover, the receiver can recognize a duplicate by its key.
        headers: { "idempotency-key": key },
        body,
        redirect: "manual",
        signal,
      });
      await response.body?.cancel();
      if (!response.ok) throw new Error(`Status ${response.status}`);
      return { tenant, id, isSent: true };
    },
  });
}
