/** An eavesdropper. It also runs in workerd. */
import {
  check,
  eventually,
  type Host,
} from "../../../src/testing/suites/transport_host.ts";
import {
  CONF,
  sampleAppend,
} from "../../../src/testing/suites/transport_samples.ts";
import { joinBytes } from "../../../src/util/bytes.ts";

/**
 * Sends entries and a snapshot. Checks that `tapped`, which the caller fills
 * with the traffic, shows all of them and the hello, or none.
 */
export async function checkTap(
  [from, to]: readonly [Host, Host],
  tapped: readonly Uint8Array[],
  { isEncrypted }: { readonly isEncrypted: boolean },
): Promise<void> {
  const repeat = (text: string, count: number) =>
    new TextEncoder().encode(text.repeat(count));
  await from.connect(to);
  for (const data of [repeat("small entry", 3), repeat("large entry", 9_000)]) {
    const before = to.received.length;
    from.transport.send(to.address, [sampleAppend(1, data)]);
    await eventually(
      "the entry arrives",
      () =>
        to.received.slice(before).some(({ envelopes }) =>
          envelopes[0]?.message.type === "appendEntries"
        ),
    );
  }
  await from.sendSnapshot(to, {
    ...{ group: 1, from: 1, to: 2, term: 1 },
    meta: { index: 1, term: 1, conf: CONF },
    async *chunks() {
      yield repeat("stored state", 9_000);
    },
  });
  const traffic = joinBytes(tapped);
  check(traffic.length > 200_000, "the traffic bypassed the tap");
  const text = new TextDecoder().decode(traffic);
  for (
    const it of [from.address, "small entry", "large entry", "stored state"]
  ) {
    check(
      text.includes(it) !== isEncrypted,
      `the tap ${isEncrypted ? "sees" : "misses"} "${it}"`,
    );
  }
}
