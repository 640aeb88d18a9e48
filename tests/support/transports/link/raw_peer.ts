/** A peer that sends raw bytes over any sockets. It also runs in workerd. */
import type { RawPeer } from "../../../../src/testing/suites/transport_host.ts";
import type { SocketFactory } from "../../../../transports/link/channel.ts";
import { ByteBudget } from "../../../../transports/link/frame_reader.ts";
import { openChannel } from "../../../../transports/link/handshake.ts";
import {
  type LinkOptions,
  resolveLinkOptions,
} from "../../../../transports/link/options.ts";
import { SecretChannels } from "../../../../transports/link/secret.ts";

/** Returns `actRaw` for the contract suite. */
export function actRawOver(
  sockets: SocketFactory,
  options: LinkOptions,
): (peer: RawPeer) => Promise<void> {
  return async ({ bytes, deployment, from, target }) => {
    const dialler = {
      sockets,
      identity: { deployment, address: from },
      config: resolveLinkOptions(options),
      budget: new ByteBudget(1 << 20),
      secretChannels: new SecretChannels(),
    };
    const { signal } = new AbortController();
    const { channel } = await openChannel(dialler, target, {
      purpose: "messages",
      signal,
    });
    await channel.write(bytes);
    while (await channel.read().catch(() => null) !== null);
    channel.destroy();
  };
}
