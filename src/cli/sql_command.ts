/**
 * Runs SQL on a replicated database. Each request is one transaction, and is
 * sent only once.
 *
 * @module
 */
import process from "node:process";
import { createInterface } from "node:readline";
import type { Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import { sqlOutputSchema } from "../admin/tables/schemas.ts";
import { findControl, splitSql } from "../codec/sql_text.ts";
import { messageOf } from "../contracts/errors.ts";
import type { Invocation } from "./command.ts";
import { formatCell } from "./data_commands.ts";
import { type CliExitCode, EXIT, ExitError } from "./exit.ts";
import { formatTable, showProgress } from "./output.ts";
import { ResponseError } from "./servers.ts";

/** Longer than a member allows for the largest script. */
const RESPONSE_MS = 900_000;

/** `sql [SQL]` */
export async function runSql(call: Invocation): Promise<CliExitCode> {
  // Fails before the user types anything, and while the outcome is certain.
  await call.servers.read("/sql", sqlOutputSchema, {
    method: "POST",
    body: "SELECT 1",
  });
  const [sql] = call.args;
  if (sql !== undefined) return await send(call, sql);
  const input = call.io.input ?? process.stdin;
  if (input.isTTY) return await prompt(call, input);
  return await send(call, new Uint8Array(await buffer(input)));
}

/**
 * A transaction is sent when it ends: an open one would hold up the
 * application's writes while the operator thinks.
 */
async function prompt(call: Invocation, input: Readable): Promise<CliExitCode> {
  const { io } = call;
  const output = io.isTerminal ? process.stdout : undefined;
  const lines = createInterface({ input, output, prompt: "sql> " });
  let isClosed = false;
  lines.on("close", () => isClosed = true).prompt();
  let text = "";
  for await (const line of lines) {
    if (text === "" && /^\s*\./.test(line)) {
      io.err(
        "Cannot run dot commands. balsa data lists the tables, and Ctrl+D quits",
      );
    } else text += `${line}\n`;
    const state = classify(text);
    if (state === "complete") {
      await send(call, text).catch((error) => io.err(messageOf(error)));
    }
    if (state === "complete" || state === "empty") text = "";
    await io.written();
    lines.setPrompt(text === "" ? "sql> " : `${state}> `);
    if (!isClosed) lines.prompt();
  }
  if (text === "") return EXIT.ok;
  throw new ExitError(EXIT.failed, "The unfinished input was not run");
}

function classify(text: string) {
  let isOpen = false;
  let state: "empty" | "complete" = "empty";
  // The marker stands alone unless a statement or a comment is unfinished.
  for (const [, tokens] of splitSql(`${text}\0`)) {
    if (tokens[0] === "\0") return isOpen ? "queued" : state;
    const control = findControl(tokens);
    if (control !== undefined) isOpen = control === "begin";
    // Whatever follows a malformed or unsupported BEGIN must fail with it.
    else if (!/\btrigger\b/i.test(tokens.slice(1, 3).join(" "))) {
      isOpen ||= /^start$/i.test(tokens[0] ?? "") ||
        tokens.some((token) => /^(?:begin|savepoint)$/i.test(token));
    }
    state = "complete";
  }
  return "...";
}

async function send(
  { form, io, servers }: Invocation,
  body: string | Uint8Array<ArrayBuffer>,
): Promise<CliExitCode> {
  const init = {
    method: "POST",
    body,
    signal: AbortSignal.timeout(RESPONSE_MS),
  };
  const request = servers.read("/sql", sqlOutputSchema, init).catch(explain);
  const output = await showProgress(io, () => "running", request);
  const { changes, isTruncated, results } = output;
  if (form === "json") io.out(JSON.stringify(output));
  else {
    for (const { columns, rows } of results) {
      io.out(
        formatTable(
          [columns, ...rows].map((row) =>
            row.map((cell) => formatCell("", cell))
          ),
        ),
      );
    }
    if (changes !== undefined) io.out(`rows changed: ${changes}`);
  }
  if (isTruncated) {
    io.err("More rows were omitted: use LIMIT, or balsa data --json");
  }
  return EXIT.ok;
}

function explain(error: unknown): never {
  if (error instanceof ResponseError && error.code !== "foreignResponse") {
    throw error;
  }
  const advice = "the SQL may still take effect, so look before you retry it";
  throw new ExitError(EXIT.failed, `${messageOf(error)}; ${advice}`, error);
}
