/**
 * Stores the streams in NATS JetStream. `streams_balsa.ts` is the counterpart.
 *
 * @module
 */
import { jetstream, jetstreamManager } from "@nats-io/jetstream";
import { connect } from "@nats-io/transport-node";
import type { Streams } from "./streams.ts";
import { until } from "../tests/support/waiting.ts";

const PATIENT = { timeout: 10_000 };

/** Connects to a server, which may still be starting. */
export async function connectToNats(address: string): Promise<Streams> {
  const connection = await until(
    () =>
      connect({ servers: address, reconnect: false }).catch(() => undefined),
    { what: "connect to NATS", everyMs: 100 },
  );
  const client = jetstream(connection, PATIENT);
  const { streams } = await jetstreamManager(connection, {
    ...PATIENT,
    checkAPI: false,
  });
  return {
    // NATS refuses creations while it has no leader or is busy.
    create: (name) =>
      until(
        () =>
          streams.add({ name, storage: "file", num_replicas: 3 })
            .catch(() => undefined),
        { what: `create the stream ${name}`, everyMs: 100 },
      ),
    append: (name, message) => client.publish(name, message),
  };
}
