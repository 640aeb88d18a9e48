/** The cases that need real WebSockets. They also run in workerd. */
import { type TestCase, transportCases } from "../../../../src/testing/mod.ts";
import {
  check,
  eventually,
  type TransportCases,
  TransportFixture,
  type TransportSuiteOptions,
} from "../../../../src/testing/suites/transport_host.ts";
import { sampleAppend } from "../../../../src/testing/suites/transport_samples.ts";
import { isSame } from "../../../../src/util/is_same.ts";
import type {
  ConnectWebSocket,
  WebSocketLike,
  WebSocketTransport,
  WebSocketTransportOptions,
} from "../../../../transports/websocket/mod.ts";
import { withToken } from "../../../../transports/websocket/token.ts";
import { mergeOptions } from "../options.ts";
import { checkTap } from "../tap.ts";

/** A runtime and a server. */
export interface Platform
  extends Pick<TransportSuiteOptions, "detectsRefusal" | "freeAddress"> {
  create(options: WebSocketTransportOptions): WebSocketTransport;
  readonly connect: ConnectWebSocket;
}

const CLOSED = 3;
const COMMON = {
  secret: "a shared secret with 32 bytes or more",
  tuning: { dialTimeoutMs: 5_000 },
};

/** Makes links close between the steps of a case. */
export const SOON_IDLE = {
  idleMs: 1,
  tuning: { keepaliveMs: 5, maxMissedPings: 1_000 },
};

/** Returns the contract suite, and the cases that only concern WebSockets. */
export function webSocketCases(
  platform: Platform,
  options: WebSocketTransportOptions,
): TestCase[] {
  const suite: TransportSuiteOptions = {
    ...platform,
    create: (setup) =>
      platform.create(mergeOptions(COMMON, mergeOptions(options, setup))),
  };
  const own = Object.entries(ownCases(platform)).map(([name, body]) => ({
    name,
    run() {
      const fixture = new TransportFixture(suite);
      return body(fixture).finally(() => fixture.close());
    },
  }));
  return [
    ...transportCases(suite),
    ...own,
    tapCase(suite, platform, true),
    tapCase(suite, platform, false),
  ];
}

/** Taps the messages, because masking would hide plaintext on the wire. */
function tapCase(
  suite: TransportSuiteOptions,
  platform: Platform,
  isEncrypted: boolean,
): TestCase {
  const tapped: Uint8Array[] = [];
  const connect: ConnectWebSocket = async (url, signal) => {
    const socket = await platform.connect(url, signal);
    const send = socket.send.bind(socket);
    socket.send = (data) => {
      tapped.push(data.slice());
      send(data);
    };
    return socket;
  };
  const { secret, ...common } = COMMON;
  const access = isEncrypted ? { secret } : { insecure: true };
  const create = () => platform.create({ ...common, ...access, connect });
  return {
    name: `a proxy reads ${
      isEncrypted ? "nothing with" : "everything without"
    } a secret`,
    async run() {
      const fixture = new TransportFixture({ ...suite, create });
      await checkTap(await fixture.pair(), tapped, { isEncrypted }).finally(
        () => fixture.close(),
      );
    },
  };
}

function ownCases({ connect }: Platform): TransportCases {
  return {
    async "an idle socket closes completely, and no frame is lost or reordered"(
      fixture,
    ) {
      const sockets: WebSocketLike[] = [];
      const setup: object = {
        ...SOON_IDLE,
        async connect(url: string, signal: AbortSignal) {
          const socket = await connect(url, signal);
          sockets.push(socket);
          return socket;
        },
      };
      const [a, b] = [
        await fixture.host(undefined, { setup }),
        await fixture.host(),
      ];
      // The second frame is larger than the window.
      const frames = [1, 3 << 20, 2].map((
        bytes,
      ) => [sampleAppend(1, new Uint8Array(bytes).fill(7))]);
      for (const frame of frames) {
        const before = sockets.length;
        check(a.transport.send(b.address, frame), "a frame was dropped");
        await eventually(
          "the socket closes",
          () =>
            sockets.length > before &&
            sockets.every(({ readyState }) => readyState === CLOSED),
        );
      }
      check(
        isSame(b.received.map(({ envelopes }) => envelopes), frames),
        "other frames arrived",
      );
      check(
        a.states(b.address).at(-1)?.type === "connected" &&
          b.refusals.length === 0,
        "the closing was reported",
      );
    },

    async "an unknown peer's text or large message only closes its own socket"(
      fixture,
    ) {
      const [a, b] = await fixture.pair();
      for (const message of ["hello", new Uint8Array(20_000)]) {
        const socket = await connect(
          withToken(b.address, COMMON.secret),
          new AbortController().signal,
        );
        socket.addEventListener("error", () => {});
        socket.addEventListener(
          "open",
          () => (socket as WebSocket).send(message),
        );
        await eventually("the socket closes", () => socket.readyState > 1);
      }
      const codes = b.refusals.map(({ code }) => code);
      check(
        isSame(codes, ["malformedFrame", "frameTooLarge"]),
        `the refusals are ${codes}`,
      );
      await a.connect(b);
    },
  };
}
