/** Tests that every connection ends with the credentials that it relied on (H130). */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { afterEach, describe, it, mock } from "node:test";
import type { Host } from "../../../../src/testing/suites/transport_host.ts";
import { sampleSnapshot } from "../../../../src/testing/suites/transport_samples.ts";
import { HttpTransport } from "../../../../transports/http/mod.ts";
import { TlsSource } from "../../../../transports/node/tls.ts";
import {
  TcpTransport,
  type TlsCredentials,
} from "../../../../transports/tcp/mod.ts";
import { freeAddress, LONG_TIMEOUT } from "../../../support/ports.ts";
import { present } from "../../../support/present.ts";
import {
  closeAll,
  closers,
  send,
  start,
} from "../../../support/transports/certificate_checks.ts";
import {
  EXPIRING,
  LATER,
  OWN,
} from "../../../support/transports/identities.ts";
import { until } from "../../../support/waiting.ts";

/** Opens a link and an endless snapshot. Returns a test for their end. */
async function occupy(from: Host, to: Host): Promise<() => boolean> {
  await from.connect(to);
  const stop = new AbortController();
  closers.unshift(() => stop.abort());
  let isSending = true;
  from.sendSnapshot(to, {
    ...sampleSnapshot().transfer,
    async *chunks() {
      while (!stop.signal.aborted) {
        yield new Uint8Array(1);
        await new Promise((resolve) => setTimeout(resolve, 10));
      }
    },
  }).catch(() => isSending = false);
  await until(() => to.snapshotBytes > 0);
  return () => !isSending && from.statesSinceConnected(to.address).length > 1;
}

for (const Transport of [TcpTransport, HttpTransport]) {
  /** `review` runs the periodic check at once. */
  const startHost = async (tls: () => TlsCredentials) => {
    const listen = await freeAddress();
    const from = mock.method(TlsSource, "from");
    // No ping and no automatic check runs during a test.
    const timing = { tuning: { ...LONG_TIMEOUT.tuning, keepaliveMs: 60_000 } };
    const transport = new Transport({
      ...timing,
      insecure: true,
      listen,
      tls,
    });
    const source = present(from.mock.calls[0]?.result);
    from.mock.restore();
    const address = listen.replace("127.0.0.1", "localhost");
    const host = await start(transport, address);
    return Object.assign(host, { review: () => source.review() });
  };

  describe(`${Transport.name} closes links and snapshots in both directions`, () => {
    afterEach(closeAll);

    function expire(): void {
      const clock = mock.method(Date, "now", () => LATER);
      closers.unshift(() => clock.mock.restore());
    }

    for (const [which, credentials] of Object.entries(EXPIRING)) {
      it(`when the peer's ${which} certificate expires`, async () => {
        const host = await startHost(() => ({ ...OWN, ca: credentials.ca }));
        const peer = await startHost(() => credentials);
        const renewed = await startHost(() => OWN);
        const ended = [await occupy(host, peer), await occupy(peer, host)];
        await host.review();
        await send(host, peer.address);
        assertEquals(ended.map((hasEnded) => hasEnded()), [false, false]);
        expire();
        await host.review();
        await until(() => ended.every((hasEnded) => hasEnded()));
        await assertRejects(() => send(host, peer.address));
        await assertRejects(() => send(peer, host.address));
        await send(host, renewed.address);
        await send(renewed, host.address);
      });
    }

    it("when the peer's CA is removed", async () => {
      let { ca } = EXPIRING.root;
      const host = await startHost(() => ({ ...OWN, ca }));
      const peer = await startHost(() => EXPIRING.root);
      const ended = [await occupy(host, peer), await occupy(peer, host)];
      ca = OWN.ca;
      await host.review();
      await until(() => ended.every((hasEnded) => hasEnded()));
    });

    it("but reconnects after an unused CA has expired, even if `tls` throws", async () => {
      let isFailing = false;
      const tls = () => {
        if (isFailing) throw new Error("The vault is down");
        return { ...OWN, ca: EXPIRING.root.ca };
      };
      const [host, peer] = [await startHost(tls), await startHost(tls)];
      isFailing = true;
      expire();
      await send(host, peer.address);
      await send(peer, host.address);
    });

    it("but not those of a valid peer; and an unused CA may expire", async () => {
      const { ca } = EXPIRING.leaf;
      const host = await startHost(() => ({ ...OWN, ca }));
      const peer = await startHost(() => ({ ...OWN, ca }));
      const late = await startHost(() => ({ ...OWN, ca: EXPIRING.root.ca }));
      const hasEnded = await occupy(peer, host);
      expire();
      await host.review();
      await send(late, peer.address);
      assert(!hasEnded());
    });
  });
}
