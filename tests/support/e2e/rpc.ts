/**
 * Calls the functions of a child process through its standard input and output.
 * Each message is one line of Base64-encoded CBOR, because JSON cannot represent
 * the bigints and byte arrays in SQL values.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import process from "node:process";
import { createInterface } from "node:readline";
import { decodeCbor, encodeCbor } from "../../../src/codec/cbor.ts";
import { present } from "../present.ts";
import type { TestProcess } from "./process.ts";

type Request = [id: number, name: string, args: unknown[]];
/** A notification has no id. */
type Response = [id: number | null, value: unknown, error?: object];

/** Marks a complete message. A killed process can leave half a line. */
const TERMINATOR = ".";

function encode(message: Request | Response): string {
  return `${
    Buffer.from(encodeCbor(message)).toString("base64")
  }${TERMINATOR}\n`;
}

function decode<T extends Request | Response>(line: string): T {
  const bytes = Buffer.from(line.slice(0, -TERMINATOR.length), "base64");
  return decodeCbor(new Uint8Array(bytes)) as T;
}

/** An error thrown in the child process, with its fields copied over. */
export class CallError extends Error {
  /** `killed` or `exited` if the process ended before it responded. */
  declare readonly code: string;
  declare readonly outcome?: string;
}

/** The test's end of the connection. */
export class RpcClient<Notification = never> {
  readonly notifications: Notification[] = [];
  readonly #child: TestProcess;
  readonly #pending = new Map<number, PromiseWithResolvers<unknown>>();
  #lastId = 0;
  #end: CallError | undefined;

  constructor(child: TestProcess) {
    this.#child = child;
    child.onLine("out", (line) => {
      if (line.endsWith(TERMINATOR)) this.#receive(decode<Response>(line));
    });
    void child.ended.then(({ err, signal }) => {
      const code = signal === "SIGKILL" ? "killed" : "exited";
      const error = new CallError(`The process has ended: ${err}`);
      this.#end = Object.assign(error, { code });
      for (const { reject } of this.#pending.values()) reject(error);
    });
  }

  request(name: string, args: unknown[]): Promise<unknown> {
    if (this.#end !== undefined) return Promise.reject(this.#end);
    const response = Promise.withResolvers();
    this.#pending.set(++this.#lastId, response);
    this.#child.write(encode([this.#lastId, name, args]));
    return response.promise;
  }

  /** Waits for the calls in progress, then ends {@linkcode serveCalls}. */
  async close(): Promise<void> {
    const calls = [...this.#pending.values()];
    await Promise.allSettled(calls.map(({ promise }) => promise));
    this.#child.closeStdin();
  }

  #receive([id, value, error]: Response): void {
    if (id === null) return void this.notifications.push(value as Notification);
    const { reject, resolve } = present(this.#pending.get(id));
    this.#pending.delete(id);
    if (error === undefined) resolve(value);
    else reject(Object.assign(new CallError(), error));
  }
}

/** In the child: handles calls concurrently until standard input ends. */
export async function serveCalls(
  handle: (name: string, args: unknown[]) => unknown,
): Promise<void> {
  const respond = async ([id, call, args]: Request): Promise<Response> => {
    try {
      return [id, await handle(call, args)];
    } catch (error) {
      const { code, message, name, outcome } = Object(error);
      return [id, undefined, { code, message, name, outcome }];
    }
  };
  for await (const line of createInterface(process.stdin)) {
    respond(decode<Request>(line))
      .then((response) => process.stdout.write(encode(response)));
  }
}

/** In the child: appends to {@linkcode RpcClient.notifications}. */
export function notify<Notification>(value: Notification): void {
  process.stdout.write(encode([null, value]));
}
