/**
 * Connects the mover to one cluster, and decides what a failed request proves.
 *
 * @module
 */
import type * as z from "zod/mini";
import { MOVE_STEPS } from "../../../catalog/moves.ts";
import {
  fromErrorData,
  httpStatusOf,
  RaftError,
  type RaftErrorCode,
} from "../../../contracts/errors.ts";
import {
  type AdminAddress,
  AdminClient,
  type AdminClientOptions,
  type FailedResponse,
  parseMemberError,
} from "../../../http/admin_client.ts";
import { redactUrls } from "../../../util/redact.ts";
import { within } from "../../../util/timers.ts";
import type { RunStep } from "./mover.ts";

const PROBE_MS = 5_000;

export class MoveClient {
  readonly http: AdminClient;
  readonly #name: string;
  readonly #address: AdminAddress;
  readonly #options: AdminClientOptions;
  #hasResponded = false;

  constructor(
    name: string,
    address: AdminAddress,
    options: Omit<AdminClientOptions, "toError">,
  ) {
    this.#name = name;
    this.#address = address;
    this.#options = { ...options, toError: (failed) => this.#toError(failed) };
    this.http = new AdminClient(this.#address, this.#options);
  }

  readonly runStep: RunStep = (step, input) =>
    this.post(`move/${step}`, { input }, MOVE_STEPS[step][1] as never);

  async post<T>(
    route: string,
    json: object,
    schema: z.core.$ZodType<T>,
  ): Promise<T> {
    const path = `/groups/${encodeURIComponent(this.#name)}/${route}`;
    const request = { method: "POST", body: JSON.stringify(json) };
    const reply = await this.http.read(
      await this.http.send(path, request),
      schema,
    );
    this.#hasResponded = true;
    return reply;
  }

  /** Also tries each URL with the other scheme, which is the likeliest mistake. */
  async findResponder(urls: readonly string[]): Promise<string | undefined> {
    if (this.#hasResponded) return redactUrls(`${this.#address.url}`);
    const candidates = urls.flatMap((url) => {
      const rest = url.replace(/^\w+:\/\/([^/]*@)?/, "");
      return [`https://${rest}`, `http://${rest}`];
    });
    const end = new AbortController();
    const probes = candidates.map((url) =>
      within(this.#probe(url, end.signal), PROBE_MS).catch(() => false)
    );
    const responds = await Promise.all(probes);
    end.abort();
    this.#options.signal?.throwIfAborted();
    return candidates.find((_, at) => responds[at]);
  }

  /** Sends no token and no input, so a member responds with an error. */
  async #probe(url: string, signal: AbortSignal): Promise<boolean> {
    const { ca, cert, key } = url.startsWith("https:") ? this.#address : {};
    const options = { ...this.#options, signal };
    const response = await new AdminClient({ ca, cert, key, url }, options)
      .send("/groups/-/move/describe", { method: "POST" });
    return parseMemberError(await response.text()) !== undefined;
  }

  #toError(
    { advice, error, message, status, text }: FailedResponse,
  ): RaftError {
    const refusal = status === 401 ? "forbidden" : "unsupported";
    // Only a proxy's error shows that no member responds.
    if (!error) {
      return new RaftError(status < 500 ? refusal : "unreachable", message);
    }
    this.#hasResponded = true;
    const sent = error.code as RaftErrorCode;
    const isKnown = typeof httpStatusOf(sent) === "number";
    return fromErrorData({
      ...error,
      code: isKnown ? sent : status < 500 ? refusal : "noLeader",
      message: `${text} (reported by ${this.http.label})${advice}`,
    });
  }
}
