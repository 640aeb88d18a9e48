/**
 * Runs the example's launcher, which starts three members.
 *
 * @module
 */
import { temporaryDirectory } from "../../../temporary_directory.ts";
import { until } from "../../../waiting.ts";
import { type Command, TestProcess } from "../../process.ts";

const IDS = [1, 2, 3];
/** Elections on a busy host would fail the requests that are not retried. */
const LONG_TIMEOUT = ["--election-timeout=2s", "--timeout=30s"];

export class Launcher extends TestProcess {
  readonly #port: number;

  private constructor(command: Command, port: number) {
    super(command);
    this.#port = port;
  }

  /** @param port The first of six free ports. */
  static start(program: Command, port: number, flags: string[] = []): Launcher {
    return new Launcher([
      ...program,
      `--http=127.0.0.1:${port}`,
      `--raft=127.0.0.1:${port + 3}`,
      `--data=${temporaryDirectory()}`,
      ...LONG_TIMEOUT,
      ...flags,
    ], port);
  }

  address(id: number): string {
    return `127.0.0.1:${this.#port + id - 1}`;
  }

  /** Retries a request until the member serves it. */
  request(id: number, path: string, init?: RequestInit): Promise<string> {
    return until(async () => {
      const response = await fetch(`http://${this.address(id)}${path}`, init)
        .catch(() => undefined);
      const text = await response?.text();
      return response?.ok === true && text;
    }, { what: `request ${path}`, everyMs: 100 });
  }

  async untilReady(): Promise<void> {
    await this.line(/Ctrl-C/);
    for (const id of IDS) await this.request(id, "/readyz");
  }
}
