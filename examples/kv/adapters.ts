/** Chooses the storage and the transport. No other code depends on them. */
import { existsSync, mkdirSync, readdirSync } from "node:fs";
import { join } from "node:path";
import type { Storage, Transport } from "@balsa/raft";
import { KvStorage, openDenoKv, openSqliteKv } from "@balsa/raft/storage/kv";
import { WalStorage } from "@balsa/raft/storage/wal";
import { HttpTransport } from "@balsa/raft/transports/http";
import { TcpTransport } from "@balsa/raft/transports/tcp";
import type { Settings } from "./settings.ts";

export function createStorage(settings: Settings): Storage {
  const { data: directory, segmentBytes, storage } = settings;
  // Another storage would not see the existing data, and would start empty.
  const existing = findStorage(directory) ?? storage;
  if (existing !== storage) {
    throw new RangeError(
      `The data in ${directory} needs --storage ${existing}`,
    );
  }
  if (storage === "wal") return new WalStorage({ directory, segmentBytes });

  mkdirSync(directory, { recursive: true, mode: 0o700 });
  const path = join(directory, `${storage}.db`);
  return new KvStorage({
    open: () =>
      storage === "sqlite" ? openSqliteKv({ path }) : openDenoKv(path),
  });
}

function findStorage(directory: string): string | undefined {
  const names = existsSync(directory) ? readdirSync(directory) : [];
  const name = names.find((name) => /\.(db|wal)$/.test(name));
  return name?.endsWith(".wal") ? "wal" : name?.replace(/\.db$/, "");
}

export async function createTransport(settings: Settings): Promise<Transport> {
  const { insecure, raftListen: listen, secretFile: secret } = settings;
  // Without a secret or TLS, a transport refuses to face the network, unless
  // it is told to be insecure.
  const trust = secret === undefined ? { insecure } : { secret };
  if (settings.transport === "websocket") {
    // Imported on demand, because only this transport needs the `ws` package.
    const { listenForWebSockets } = await import("./websocket.ts");
    return await listenForWebSockets(listen ?? settings.raft, trust);
  }

  const { tlsCa: ca, tlsCert: cert, tlsKey: key } = settings;
  const tls = ca && cert && key ? { ca, cert, key } : undefined;
  return settings.transport === "tcp"
    ? new TcpTransport({ ...trust, listen, tls })
    : new HttpTransport({ ...trust, listen, tls });
}
