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
import { sqlOutputSchema } from "../admin/routes/tables/schemas.ts";
import { findControl, splitSql } from "../codec/sql_text.ts";
import { messageOf } from "../contracts/errors.ts";
import { formatFor, suggest } from "../util/suggestions.ts";
import type { Invocation } from "./command.ts";
import { formatCell } from "./data_commands.ts";
import { type CliExitCode, EXIT, ExitError } from "./exit.ts";
import { formatTable, showProgress } from "./output.ts";
import { ResponseError } from "./servers.ts";

/**
 * Timeout of a request. It is longer than a member allows for the largest
 * script.
 */
const RESPONSE_MS = 900_000;

/** `sql [SQL]` */
export async function runSql(call: Invocation): Promise<CliExitCode> {
  // Test the connection first, so that the command fails before the user types
  // anything, and before any SQL can have taken effect.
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
 * Runs the interactive prompt. A transaction is sent only when it is complete,
 * because an open transaction would block the application's writes while the
 * operator types.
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
      const data = formatFor(call.reader, suggest("data"));
      io.err(
        `Cannot run dot commands. ${data} lists the tables, and Ctrl+D quits`,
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
  // The appended NUL becomes a statement of its own, unless the text ends in an
  // unfinished statement or comment.
  for (const [, tokens] of splitSql(`${text}\0`)) {
    if (tokens[0] === "\0") return isOpen ? "queued" : state;
    const control = findControl(tokens);
    if (control !== undefined) isOpen = control === "begin";
    // Also queue the statements after a malformed or unsupported BEGIN, so that
    // they fail with it instead of running outside a transaction.
    else if (!/\btrigger\b/i.test(tokens.slice(1, 3).join(" "))) {
      isOpen ||= /^start$/i.test(tokens[0] ?? "") ||
        tokens.some((token) => /^(?:begin|savepoint)$/i.test(token));
    }
    state = "complete";
  }
  return "...";
}

async function send(
  call: Invocation,
  body: string | Uint8Array<ArrayBuffer>,
): Promise<CliExitCode> {
  const { io, servers } = call;
  const init = { method: "POST", body, timeoutMs: RESPONSE_MS };
  const request = servers.read("/sql", sqlOutputSchema, init).catch(explain);
  const output = await showProgress(io, () => "running", request);
  const { changes, isTruncated, results } = output;
  const lines = results.flatMap(({ columns, rows }) =>
    formatTable(
      [columns, ...rows].map((row) => row.map((cell) => formatCell("", cell))),
    )
  );
  if (changes !== undefined) lines.push(`rows changed: ${changes}`);
  call.print(output, lines);
  if (isTruncated) {
    const data = suggest("data", ["TABLE"], { json: true });
    io.err(
      `More rows were omitted: use LIMIT, or ${formatFor(call.reader, data)}`,
    );
  }
  return EXIT.ok;
}

function explain(error: unknown): never {
  if (error instanceof ResponseError && error.code !== "foreignResponse") {
    throw error;
  }
  const advice =
    "the SQL may still take effect, so check the result before you retry it";
  throw new ExitError(EXIT.failed, `${messageOf(error)}; ${advice}`, error);
}
