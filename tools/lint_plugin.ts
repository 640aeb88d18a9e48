/**
 * Lint rules of this project, loaded by `deno.json`.
 * `tests/integration/tools/lint_plugin_test.ts` tests them.
 *
 * @module
 */

const maxFunctionLines = 70;

/** Globals that the core must not use: clocks, randomness, I/O and promises. */
const impureNames: ReadonlySet<string> = new Set([
  "AbortController",
  "AbortSignal",
  "Bun",
  "Date",
  "Deno",
  "Promise",
  "clearInterval",
  "clearTimeout",
  "console",
  "crypto",
  "fetch",
  "globalThis",
  "performance",
  "process",
  "queueMicrotask",
  "setImmediate",
  "setInterval",
  "setTimeout",
]);

/** Error classes, and the position of the message among their arguments. */
const messageArgument: ReadonlyMap<string, number> = new Map([
  ["Error", 0],
  ["RaftError", 1],
  ["RangeError", 0],
  ["TypeError", 0],
]);

const TESTS = ["tests/", "contrib/etcd/tests/"];
/** The tiers in which each file has a process of its own. */
const ISOLATED_TESTS = TESTS.flatMap((
  root,
) => [`${root}e2e/`, `${root}verify/`]);

/** Classes of which each realm has its own copy. */
const BUILT_IN =
  /^((Range|Type)?Error|(Uint8)?Array|ArrayBuffer|Date|Map|Object|Promise|RegExp|Set)$/;

const INTERNAL_NAME = /^(_handle|httpAllowHalfOpen)$/;
/** A call that emits the event "listening" or sets the property. */
const FAKED_LISTENING =
  /^([\w.#]+\.emit\(\s*|(Object|Reflect)\.(assign|defineProperty|set)\([^,]+,[\s{]*)"?listening\b/;

/** Methods that search a text, or take it apart. */
const TEXT_METHOD =
  /^(endsWith|includes|(lastI|i)ndexOf|match(All)?|replace(All)?|search|slice|split|startsWith|substring)$/;
/** The source of an expression that holds a message, or its reason. */
const MESSAGE =
  /^(([\w.?#]+\.)?(message|reason)|(messageOf|reasonOf)\(.*\)|String\((cause|error)\))$/s;

/**
 * The only functions that may match a message, by file. Prefer a code wherever
 * there is one.
 */
const messageMatchers: Readonly<Record<string, readonly string[]>> = {
  // SQLite has one code for most errors, and some drivers report none.
  "src/sqlite/connection.ts": ["#translate", "declareVirtualTable"],
  "src/sqlite/defects.ts": ["findDefects"],
  "src/sqlite/foreign_keys.ts": ["#findOrphans"],
  "src/sqlite/migrations.ts": ["applyNext", "runScript"],
  "src/sqlite/operator.ts": ["run"],
  "src/sqlite/sql_error.ts": ["withErrcode"],
  "storage/kv/sqlite.ts": ["explainRefusal"],
  "storage/kv/sqlite_driver.ts": ["primaryCode"],
  // These errors of runtimes have no code, at least on Deno.
  "src/contracts/state_machine.ts": ["isSchemaBug"],
  "src/http/advice.ts": ["advise", "explainFetchError"],
  "src/http/body_reader.ts": ["parseJson"],
  "storage/kv/deno.ts": ["#commit"],
  "transports/websocket/channel.ts": ["toDialError"],
  // These shorten the message of a parser for arguments or JSON.
  "contrib/etcd/config/sources.ts": ["readConfigFile"],
  "examples/kv/settings.ts": ["explain"],
  "src/cli/program.ts": ["refusal"],
  // These escape a text, or hide its numbers, whatever it says.
  "contrib/etcd/util/log.ts": ["format"],
  "src/simulator/shrink.ts": ["withoutNumbers"],
  "src/simulator/world/handlers.ts": ["#record"],
  "src/util/log.ts": ["toLogSink"],
  "src/util/utf8_text.ts": ["toUtf8Text"],
};

/** The only files that may call `JSON.parse`. */
const jsonParsers: readonly string[] = [
  // These also call `findJsonLoss`, or serve a caller that does.
  "contrib/etcd/config/sources.ts",
  "src/codec/kinds/json.ts",
  "src/http/body_reader.ts",
  "src/util/parse_json.ts",
  // The gateway follows the rules of etcd.
  "contrib/etcd/etcd/gateway.ts",
  // These read only what Balsa has written, or a constant.
  "src/admin/routes/tables/pages.ts",
  "src/admin/routes/tables/sql_tables.ts",
  "src/cli/cluster_commands.ts",
  "src/cli/data_commands.ts",
  "src/host/engine/host_requests.ts",
  "src/rpc/client/feed.ts",
  "src/rpc/client/http.ts",
  "src/rpc/server/openapi.ts",
  "src/sqlite/whole_text.ts",
];

/** Functions that read options, and the position of those among the arguments. */
const optionsArgument: ReadonlyMap<string, number> = new Map([
  ["checkOptions", 1],
  ["copyOptions", 0],
  ["parseOptions", 2],
]);

type FunctionNode =
  | Deno.lint.ArrowFunctionExpression
  | Deno.lint.FunctionDeclaration
  | Deno.lint.FunctionExpression;

/** The rules, with the prefix `balsa/`. */
const plugin: Deno.lint.Plugin = {
  name: "balsa",
  rules: {
    "core-purity": { create: corePurity },
    "error-message": { create: errorMessage },
    "max-function-lines": { create: functionLines },
    "no-boolean-argument": { create: noBooleanArgument },
    "no-built-in-instanceof": { create: noBuiltInInstanceof },
    "no-console-in-library": { create: noConsoleInLibrary },
    "no-inline-void": { create: noInlineVoid },
    "no-message-matching": { create: noMessageMatching },
    "no-name-it": { create: noNameIt },
    "no-object-call": { create: noObjectCall },
    "no-server-internals": { create: noServerInternals },
    "no-top-level-await-in-library": { create: noTopLevelAwaitInLibrary },
    "no-top-level-hook": { create: noTopLevelHook },
    "no-ts-private": { create: noTsPrivate },
    "one-reader": { create: oneReader },
    "options-read-once": { create: optionsReadOnce },
    "plain-suite": { create: plainSuite },
  },
};

export default plugin;

function corePurity(context: Deno.lint.RuleContext): Deno.lint.LintVisitor {
  if (!isUnder(context, ["src/core/"])) return {};
  const refuse = (node: Deno.lint.Node, what: string) =>
    context.report({ node, message: `The core must not use ${what}` });
  const refuseAsync = (node: FunctionNode) => {
    if (node.async) refuse(node, "async functions");
  };
  return {
    Identifier(node) {
      if (impureNames.has(node.name) && !isPropertyName(node)) {
        refuse(node, node.name);
      }
    },
    MemberExpression(node) {
      if (isNamed(node.object, "Math") && isNamed(node.property, "random")) {
        refuse(node, "Math.random");
      }
    },
    AwaitExpression: (node) => refuse(node, "await"),
    ForOfStatement: (node) => {
      if (node.await) refuse(node, "for await");
    },
    ImportExpression: (node) => refuse(node, "dynamic import"),
    ArrowFunctionExpression: refuseAsync,
    FunctionDeclaration: refuseAsync,
    FunctionExpression: refuseAsync,
  };
}

/**
 * Checks the style of error messages. Ignores tests, because users never see
 * errors from tests.
 */
function errorMessage(context: Deno.lint.RuleContext): Deno.lint.LintVisitor {
  if (isUnder(context, TESTS)) return {};
  return {
    NewExpression(node) {
      if (node.callee.type !== "Identifier") return;
      const position = messageArgument.get(node.callee.name);
      const argument = position === undefined
        ? undefined
        : node.arguments[position];
      if (argument === undefined) return;
      const { start, end } = textEdges(argument);
      if (start !== undefined && /^[a-z]/.test(start)) {
        const message = "An error message starts in upper case";
        context.report({ node: argument, message });
      }
      if (end !== undefined && end.endsWith(".")) {
        const message = "An error message ends without a period";
        context.report({ node: argument, message });
      }
    },
  };
}

function functionLines(context: Deno.lint.RuleContext): Deno.lint.LintVisitor {
  if (!isUnder(context, ["src/", "storage/", "transports/"])) return {};
  const check = (node: FunctionNode) => {
    const lines = countLines(context.sourceCode.getText(node));
    if (lines <= maxFunctionLines) return;
    context.report({
      node,
      message: `The function has ${lines} lines, at most ` +
        `${maxFunctionLines} are allowed: split it`,
    });
  };
  return {
    ArrowFunctionExpression: check,
    FunctionDeclaration: check,
    FunctionExpression: check,
  };
}

/**
 * Like `no-boolean-literal-for-arguments`, but only for our own functions.
 * Platform functions such as `setNoDelay(true)` are allowed.
 */
function noBooleanArgument(
  context: Deno.lint.RuleContext,
): Deno.lint.LintVisitor {
  if (!isLibrary(context)) return {};
  return {
    CallExpression(node) {
      const { callee } = node;
      const isOurs = callee.type === "Identifier" ||
        callee.type === "MemberExpression" &&
          callee.object.type === "ThisExpression";
      if (!isOurs) return;
      for (const argument of node.arguments) {
        if (argument.type !== "Literal") continue;
        if (typeof argument.value !== "boolean") continue;
        const message = "Use a named value instead of a bare boolean";
        context.report({ node: argument, message });
      }
    },
  };
}

function noBuiltInInstanceof(
  context: Deno.lint.RuleContext,
): Deno.lint.LintVisitor {
  const exempt = ["src/util/realm.ts", "src/admin/dashboard/"];
  if (!isLibrary(context) || isUnder(context, exempt)) return {};
  return {
    BinaryExpression(node) {
      if (node.operator !== "instanceof") return;
      if (!BUILT_IN.test(context.sourceCode.getText(node.right))) return;
      const message = "Use isInstance, which accepts values of other realms";
      context.report({ node, message });
    },
  };
}

/** Like `no-console`, but only for the library. */
function noConsoleInLibrary(
  context: Deno.lint.RuleContext,
): Deno.lint.LintVisitor {
  if (!isLibrary(context)) return {};
  return {
    Identifier(node) {
      if (node.name !== "console" || isPropertyName(node)) return;
      const message = "The library must not use the console: report an event";
      context.report({ node, message });
    },
  };
}

/** Allows the statement `void promise;`, which marks a promise as unawaited. */
function noInlineVoid(context: Deno.lint.RuleContext): Deno.lint.LintVisitor {
  if (!isLibrary(context)) return {};
  return {
    UnaryExpression(node) {
      if (node.operator !== "void") return;
      if (node.parent.type === "ExpressionStatement") return;
      const message =
        "Write a separate statement instead of using void as a value";
      context.report({ node, message });
    },
  };
}

/**
 * Any release may reword a message, so no code may depend on one. Limiting its
 * length is allowed.
 */
function noMessageMatching(
  context: Deno.lint.RuleContext,
): Deno.lint.LintVisitor {
  const isProgram = isUnder(context, ["examples/", "contrib/etcd/"]);
  if (!isLibrary(context) && !isProgram || isUnder(context, TESTS)) return {};
  const allowed = messageMatchers[relativePath(context.filename)] ?? [];
  /** Variables that hold a message, each after the name of its function. */
  const aliases = new Set<string>();
  const textOf = (node: Deno.lint.Node) => context.sourceCode.getText(node);
  const check = (node: Deno.lint.Node | undefined) => {
    if (node === undefined) return;
    const [owner, text] = [functionNameAt(context, node), textOf(node)];
    if (!MESSAGE.test(text) && !aliases.has(`${owner} ${text}`)) return;
    if (allowed.includes(owner)) return;
    const message =
      "Do not match or cut a message: use the code, reasonOf or withAction";
    context.report({ node, message });
  };
  return {
    VariableDeclarator({ id, init }) {
      if (init === null || !MESSAGE.test(textOf(init))) return;
      aliases.add(`${functionNameAt(context, id)} ${textOf(id)}`);
    },
    CallExpression({ arguments: [first], callee: outer }) {
      const callee = outer.type === "ChainExpression"
        ? outer.expression
        : outer;
      if (callee.type !== "MemberExpression") return;
      const method = textOf(callee.property);
      if (method === "test" || method === "exec") return check(first);
      if (method === "slice" && first && textOf(first) === "0") return;
      if (TEXT_METHOD.test(method)) check(callee.object);
    },
    BinaryExpression({ left, operator, right }) {
      if (operator !== "===" && operator !== "!==") return;
      if (textEdges(right).start?.includes(" ")) check(left);
    },
  };
}

/** Returns the name of the declared function or method around a node. */
function functionNameAt(
  context: Deno.lint.RuleContext,
  node: Deno.lint.Node,
): string {
  const names = context.sourceCode.getAncestors(node).flatMap((outer) => {
    if (outer.type === "FunctionDeclaration") return outer.id ?? [];
    return outer.type === "MethodDefinition" ? outer.key : [];
  });
  const name = names.at(-1);
  return name === undefined ? "" : context.sourceCode.getText(name);
}

function noNameIt(context: Deno.lint.RuleContext): Deno.lint.LintVisitor {
  if (!isLibrary(context)) return {};
  return {
    Identifier(node) {
      if (node.name !== "it" || isPropertyName(node)) return;
      context.report({ node, message: "Name this value with a noun" });
    },
  };
}

function noObjectCall(context: Deno.lint.RuleContext): Deno.lint.LintVisitor {
  if (!isLibrary(context)) return {};
  return {
    CallExpression(node) {
      if (!isNamed(node.callee, "Object")) return;
      const message = "Object() returns any: use a type guard such as isObject";
      context.report({ node, message });
    },
  };
}

/**
 * Refuses the undocumented parts of the runtimes' servers and sockets, and code
 * that pretends that a server listens.
 */
function noServerInternals(
  context: Deno.lint.RuleContext,
): Deno.lint.LintVisitor {
  if (isUnder(context, ["transports/node/deno_bugs.ts"])) return {};
  const refuse = (node: Deno.lint.Node) => {
    const message = "Only deno_bugs.ts may use the internals of a server";
    context.report({ node, message });
  };
  return {
    Identifier(node) {
      if (INTERNAL_NAME.test(node.name)) refuse(node);
    },
    Literal(node) {
      if (INTERNAL_NAME.test(`${node.value}`)) refuse(node);
    },
    CallExpression(node) {
      const call = context.sourceCode.getText(node);
      if (FAKED_LISTENING.test(call)) refuse(node);
    },
    AssignmentExpression(node) {
      const { left } = node;
      if (left.type !== "MemberExpression") return;
      if (
        isNamed(left.property, "listening") &&
        left.object.type !== "ThisExpression"
      ) refuse(node);
    },
  };
}

/** Like `no-top-level-await`, but only for modules of the library. */
function noTopLevelAwaitInLibrary(
  context: Deno.lint.RuleContext,
): Deno.lint.LintVisitor {
  if (!isLibrary(context)) return {};
  const check = (node: Deno.lint.Node) => {
    if (isInFunction(context, node)) return;
    const message = "A library module must not use top-level await";
    context.report({ node, message });
  };
  return {
    AwaitExpression: check,
    ForOfStatement: (node) => {
      if (node.await) check(node);
    },
  };
}

/** Keeps code from bypassing the readers in `src/codec/kinds/`. */
function oneReader(context: Deno.lint.RuleContext): Deno.lint.LintVisitor {
  const isOurs = isLibrary(context) || isUnder(context, ["contrib/etcd/"]);
  // Scripts that the dashboard serves cannot import the readers.
  const isScript = context.filename.endsWith(".js");
  if (!isOurs || isScript || isUnder(context, TESTS)) return {};
  const textOf = (node: Deno.lint.Node) => context.sourceCode.getText(node);
  return {
    CallExpression(node) {
      const isJson = textOf(node.callee) === "JSON.parse";
      if (isJson && !isUnder(context, jsonParsers)) {
        const message = "Use parseJsonText, which loses no number or field";
        context.report({ node, message });
      }
    },
    Literal(node) {
      if (!/\\\/[+*]?\$\/\w*$/.test(textOf(node))) return;
      if (isUnder(context, ["src/codec/kinds/"])) return;
      context.report({ node, message: "Use parseBaseUrl to clean a URL" });
    },
  };
}

/**
 * Deno loses the tests that an async suite registers late, and no runtime counts
 * the tests of a skipped suite.
 */
function plainSuite(context: Deno.lint.RuleContext): Deno.lint.LintVisitor {
  if (!isUnder(context, TESTS)) return {};
  const message =
    "Use describe(name, () => {…}), and move options and await into its tests";
  const refuse = (node: Deno.lint.Node) => context.report({ node, message });
  return {
    MemberExpression(node) {
      if (isNamed(node.object, "describe")) refuse(node);
    },
    CallExpression(node) {
      if (!isNamed(node.callee, "describe")) return;
      const [, body, ...rest] = node.arguments;
      const isAsync = body?.type === "ArrowFunctionExpression" && body.async;
      if (isAsync || rest.length > 0) refuse(node);
    },
  };
}

/** A top-level hook would also run for the other files in its process. */
function noTopLevelHook(context: Deno.lint.RuleContext): Deno.lint.LintVisitor {
  if (!isUnder(context, TESTS) || isUnder(context, ISOLATED_TESTS)) {
    return {};
  }
  const hooks = ["before", "after", "beforeEach", "afterEach"];
  return {
    CallExpression(node) {
      if (!hooks.some((hook) => isNamed(node.callee, hook))) return;
      if (isInFunction(context, node)) return;
      const message =
        "Move this hook into describe(), or it runs for other files too";
      context.report({ node, message });
    },
  };
}

/** A function that checks or copies options must use only their copy afterwards. */
function optionsReadOnce(
  context: Deno.lint.RuleContext,
): Deno.lint.LintVisitor {
  if (!isLibrary(context) || isUnder(context, ["src/codec/options.ts"])) {
    return {};
  }
  /** The names of the originals, and the ranges in which they are off limits. */
  const originals: { name: string; from: number; to: number }[] = [];
  const copies: typeof originals = [];
  const covers = (node: Deno.lint.Identifier) => (one: (typeof originals)[0]) =>
    one.name === node.name && node.range[0] >= one.from &&
    node.range[0] < one.to;
  return {
    CallExpression(node) {
      if (node.callee.type !== "Identifier") return;
      const given = node.arguments[optionsArgument.get(node.callee.name) ?? -1];
      if (given?.type !== "Identifier" || copies.some(covers(given))) return;
      const { parent } = node;
      const owner = context.sourceCode.getAncestors(node)
        .findLast(({ type }) => /^(Arrow)?Function/.test(type));
      const isReplaced = parent.type === "AssignmentExpression" &&
        isNamed(parent.left, given.name);
      const to = owner?.range[1] ?? 0;
      (isReplaced ? copies : originals).push({
        name: given.name,
        from: node.range[1],
        to,
      });
    },
    Identifier(node) {
      if (isPropertyName(node) || !originals.some(covers(node))) return;
      const message = "Read these options only through their copy";
      context.report({ node, message });
    },
  };
}

function noTsPrivate(context: Deno.lint.RuleContext): Deno.lint.LintVisitor {
  const check = (
    node: Deno.lint.MethodDefinition | Deno.lint.PropertyDefinition,
  ) => {
    if (node.accessibility !== "private") return;
    // Constructors cannot be private in JavaScript, so the keyword is allowed
    // there.
    if (node.type === "MethodDefinition" && node.kind === "constructor") return;
    const message = "Hide members with #, not with the keyword private";
    context.report({ node, message });
  };
  return { MethodDefinition: check, PropertyDefinition: check };
}

function isInFunction(
  context: Deno.lint.RuleContext,
  node: Deno.lint.Node,
): boolean {
  return context.sourceCode.getAncestors(node).some(({ type }) =>
    type === "ArrowFunctionExpression" || type === "FunctionDeclaration" ||
    type === "FunctionExpression"
  );
}

function isUnder(
  context: Deno.lint.RuleContext,
  folders: readonly string[],
): boolean {
  const path = relativePath(context.filename);
  return folders.some((folder) => path.startsWith(folder));
}

function isLibrary(context: Deno.lint.RuleContext): boolean {
  return relativePath(context.filename) === "mod.ts" ||
    isUnder(context, ["src/", "storage/", "transports/"]);
}

/** The path relative to the root, which is two folders above this file. */
function relativePath(filename: string): string {
  const root = new URL("../", import.meta.url).pathname;
  const path = filename.replaceAll("\\", "/");
  return path.startsWith(root) ? path.slice(root.length) : path;
}

function countLines(text: string): number {
  return text.split("\n").length;
}

function isNamed(node: Deno.lint.Node, name: string): boolean {
  return node.type === "Identifier" && node.name === name;
}

/** Returns true if the identifier is only the name of a property. */
function isPropertyName(node: Deno.lint.Identifier): boolean {
  const parent: Deno.lint.Node = node.parent;
  switch (parent.type) {
    case "MemberExpression":
      return isSame(parent.property, node) && !parent.computed;
    case "Property":
      return isSame(parent.key, node) && !parent.computed && !parent.shorthand;
    case "MethodDefinition":
    case "PropertyDefinition":
    case "TSPropertySignature":
    case "TSMethodSignature":
      return isSame(parent.key, node) && !parent.computed;
    default:
      return false;
  }
}

/** Each access creates new node objects, so compare their positions. */
function isSame(a: Deno.lint.Node, b: Deno.lint.Node): boolean {
  return a.range[0] === b.range[0] && a.range[1] === b.range[1];
}

interface TextEdges {
  /** The literal text at the start of the message. */
  readonly start: string | undefined;
  /** The literal text at the end of the message. */
  readonly end: string | undefined;
}

function textEdges(node: Deno.lint.Node): TextEdges {
  if (node.type === "Literal" && typeof node.value === "string") {
    return { start: node.value, end: node.value };
  }
  if (node.type === "TemplateLiteral") {
    return {
      start: node.quasis.at(0)?.cooked,
      end: node.quasis.at(-1)?.cooked,
    };
  }
  if (node.type === "BinaryExpression" && node.operator === "+") {
    return {
      start: textEdges(node.left).start,
      end: textEdges(node.right).end,
    };
  }
  return { start: undefined, end: undefined };
}
