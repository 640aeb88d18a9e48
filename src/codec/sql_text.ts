/**
 * Splits and quotes SQL text, without SQLite.
 *
 * @module
 */

const COMMENT = /--[^\n]*|\/\*[^]*?(?:\*\/|$)/;
const QUOTED = /'[^']*'?|"[^"]*"?|`[^`]*`?|\[[^\]]*\]?/;
const WORD = /\?\d*|[:@]?[\w$\x80-\ufefe\uff00-\uffff]+|\S/;
const TOKEN = new RegExp(
  `${COMMENT.source}|(${QUOTED.source}|${WORD.source})`,
  "g",
);
const REQUOTED = new RegExp(
  `"([^"]*(?:""[^"]*)*)"|${COMMENT.source}|${QUOTED.source}`,
  "g",
);
/** The values that begin a word. Strings and other parameters can be anywhere. */
const VALUE =
  /x'[^']*'|\.?\d[\w.]*(?:(?<=e)[+-]\w+)?|(?:true|false)(?![\w$\x80-\uffff])/;
const MASKED = new RegExp(
  `(${COMMENT.source})|(?<![\\w$\\x80-\\ufefe\\uff00-\\uffff])(?:${VALUE.source}|\\$[\\w$]+)|\\?\\d*|[:@][\\w$]+|${QUOTED.source}`,
  "gi",
);
const TRIGGER = /^(?:explain )?create (?:temp\w* )?trigger\b/i;
const CONTROL =
  /^(begin|commit|end|rollback)(?: deferred| immediate| exclusive)?(?: transaction)?$/;

export type TransactionControl = "begin" | "commit" | "rollback";

/** Yields the text and the tokens of each statement, as `sqlite3_complete` would. */
export function* splitSql(sql: string): Generator<[string, string[]]> {
  let tokens: string[] = [];
  let start = 0;
  // Cached, because a trigger can have both a long name and many semicolons.
  let isTrigger = false;
  const isInTrigger = () =>
    (isTrigger ||= TRIGGER.test(tokens.slice(0, 4).join(" "))) &&
    tokens.slice(-2).join("").toUpperCase() !== ";END";
  for (const { 1: token, index } of sql.matchAll(TOKEN)) {
    if (token === undefined) continue;
    if (tokens.length === 0) start = index;
    if (token !== ";" || isInTrigger()) tokens.push(token);
    else if (tokens.length > 0) {
      yield [sql.slice(start, index), tokens];
      tokens = [];
      isTrigger = false;
    }
  }
  if (tokens.length > 0) yield [sql.slice(start), tokens];
}

/** Yields each token with its offset, and skips comments. */
export function* findTokens(sql: string): Generator<[string, number]> {
  for (const { 1: token, index } of sql.matchAll(TOKEN)) {
    if (token !== undefined) yield [token, index];
  }
}

/**
 * Replaces each literal and parameter of a valid statement with `?`, shortens
 * lists of them and of equal rows to one, and drops the comments.
 */
export function withoutValues(sql: string): string {
  const mask = (token: string, comment?: string) =>
    comment ? " " : '"`['.includes(token.charAt(0)) ? token : "?";
  return sql.replace(MASKED, mask).replace(/\s{2,}|[^\S ]/g, " ").trim()
    .replace(
      / (?:(?<=\( )|(?=[,)]))|\?(?<=\?\?)|[+-](?<=[(,=<>] ?.) ?(?=\?)/g,
      "",
    )
    .replace(/,(?<=\?,) ?\?/g, "").replace(/(\([^()]*\)), ?(?=\1)/g, "");
}

/** Recognizes a statement that begins or ends a transaction. */
export function findControl(
  tokens: readonly string[],
): TransactionControl | undefined {
  const word = CONTROL.exec(tokens.slice(0, 4).join(" ").toLowerCase())?.[1];
  return word === "end" ? "commit" : word as TransactionControl | undefined;
}

export function quoteName(name: string): string {
  return `"${name.replaceAll('"', '""')}"`;
}

/** Rewrites names in double quotes, so that SQLite cannot take them for strings. */
export function withBackticks(sql: string): string {
  return sql.replace(
    REQUOTED,
    (match, name?: string) =>
      name === undefined
        ? match
        : `\`${name.replaceAll('""', '"').replaceAll("`", "``")}\``,
  );
}

export function quoteText(text: string): string {
  return `'${text.replaceAll("'", "''")}'`;
}
