/**
 * A connection to a dqlite server, which has no client for JavaScript. It binds
 * integers and text, and reads short results that consist of integers.
 *
 * See https://canonical.com/dqlite/docs/reference/wire-protocol.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { connect, type Socket } from "node:net";
import type { Statements, Values } from "./sql_work.ts";

const WORD = 8;
const PROTOCOL_VERSION = 1;
const REQUEST = {
  leader: 0,
  open: 3,
  prepare: 4,
  exec: 5,
  query: 6,
  cluster: 16,
} as const;
const FAILURE = 0;
const TYPE = { integer: 1, text: 3 } as const;
const VOTER = 0n;
const LAST_ROW = -1n;

/** Takes one request at a time. */
export class DqliteConnection implements Statements {
  readonly #socket: Socket;
  /** The ids of the database and the statement, for each SQL text. */
  readonly #prepared = new Map<string, Buffer>();
  #isOpen = false;
  #received: Buffer = Buffer.alloc(0);
  #response: PromiseWithResolvers<Buffer> | undefined;

  constructor(address: string) {
    const [host, port] = address.split(":");
    this.#socket = connect({ host, port: Number(port) }).setNoDelay(true)
      .on("data", (chunk: Buffer) => this.#receive(chunk))
      .on("error", (error) => this.#response?.reject(error))
      .on(
        "end",
        () => this.#response?.reject(new Error("The dqlite server has ended")),
      );
    this.#socket.write(word(PROTOCOL_VERSION));
  }

  /** Returns the leader's address, which is empty during an election. */
  async leader(): Promise<string> {
    return readText(await this.#ask(REQUEST.leader, word(0)), WORD)[0];
  }

  async countVoters(): Promise<number> {
    const body = await this.#ask(REQUEST.cluster, word(1));
    let voters = 0;
    // Each server has an id, an address and a role.
    for (let at = WORD; at < body.length; at += WORD) {
      [, at] = readText(body, at + WORD);
      if (body.readBigInt64LE(at) === VOTER) voters++;
    }
    return voters;
  }

  run(sql: string, values: Values = []): Promise<Buffer> {
    return this.#send(REQUEST.exec, sql, values);
  }

  async all(sql: string, values: Values = []): Promise<number[][]> {
    const body = await this.#send(REQUEST.query, sql, values);
    const end = body.length - WORD;
    if (body.readBigInt64LE(end) !== LAST_ROW) {
      throw new Error("Cannot read dqlite's result: it has several parts");
    }
    const columns = body.readUInt32LE(0);
    let at = WORD;
    for (let name = 0; name < columns; name++) [, at] = readText(body, at);
    const rows: number[][] = [];
    while (at < end) {
      // A row begins with four bits for the type of each value.
      at += Math.ceil(columns / 16) * WORD;
      const row: number[] = [];
      for (; row.length < columns; at += WORD) {
        row.push(body.readInt32LE(at + 4) * 2 ** 32 + body.readUInt32LE(at));
      }
      rows.push(row);
    }
    return rows;
  }

  async #send(type: number, sql: string, values: Values): Promise<Buffer> {
    const ids = this.#prepared.get(sql) ?? await this.#prepare(sql);
    if (values.length === 0) return await this.#ask(type, ids);
    const types = values.map((it) =>
      typeof it === "string" ? TYPE.text : TYPE.integer
    );
    return await this.#ask(
      type,
      ids,
      pad(Buffer.from([values.length, ...types])),
      ...values.map((it) => typeof it === "string" ? text(it) : word(it)),
    );
  }

  async #prepare(sql: string): Promise<Buffer> {
    if (!this.#isOpen) {
      await this.#ask(REQUEST.open, text("bench"), word(0), text("volatile"));
      this.#isOpen = true;
    }
    const body = await this.#ask(REQUEST.prepare, word(0), text(sql));
    const ids = Buffer.from(body.subarray(0, WORD));
    this.#prepared.set(sql, ids);
    return ids;
  }

  #ask(type: number, ...parts: Buffer[]): Promise<Buffer> {
    const message = Buffer.concat([word(0), ...parts]);
    message.writeUInt32LE(message.length / WORD - 1);
    message[4] = type;
    this.#response = Promise.withResolvers();
    this.#socket.write(message);
    return this.#response.promise;
  }

  #receive(chunk: Buffer): void {
    const bytes = this.#received = Buffer.concat([this.#received, chunk]);
    if (bytes.length < WORD) return;
    if (bytes.length < WORD * (1 + bytes.readUInt32LE(0))) return;
    this.#received = bytes.subarray(0, 0);
    const body = bytes.subarray(WORD);
    if (bytes[4] !== FAILURE) return this.#response?.resolve(body);
    const [reason] = readText(body, WORD);
    this.#response?.reject(new Error(`Cannot call dqlite: ${reason}`));
  }
}

function word(value: number): Buffer {
  const bytes = Buffer.allocUnsafe(WORD);
  bytes.writeBigInt64LE(BigInt(value));
  return bytes;
}

function text(value: string): Buffer {
  return pad(Buffer.from(`${value}\0`));
}

function pad(bytes: Buffer): Buffer {
  return Buffer.concat([bytes], Math.ceil(bytes.length / WORD) * WORD);
}

/** Returns a text, and the offset of the word after it. */
function readText(body: Buffer, at: number): [string, number] {
  const end = body.indexOf(0, at);
  return [body.toString("utf8", at, end), Math.ceil((end + 1) / WORD) * WORD];
}
