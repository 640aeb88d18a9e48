import type { Host } from "../../../src/testing/suites/transport_host.ts";
import { CONF } from "../../../src/testing/suites/transport_samples.ts";

/**
 * Opens a new connection between two hosts, even if they are connected already,
 * and rejects if one of them refuses it. Each snapshot has its own connection,
 * so this sends a tiny one.
 */
export function shakeHands(from: Host, to: Host): Promise<void> {
  return from.sendSnapshot(to, {
    group: 1,
    from: 1,
    to: 2,
    term: 1,
    meta: { index: 1, term: 1, conf: CONF },
    async *chunks() {
      yield new Uint8Array(1);
    },
  });
}
