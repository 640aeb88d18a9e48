/**
 * Describes the public API as text: the names that each entry point exports, and
 * the declarations of all types and values that a stable one can reach.
 *
 * @module
 */
import ts from "typescript";
import { isExperimental } from "./module_doc.ts";
import { readEntryPoints } from "./packages.ts";

/** Types from other packages and from the runtime are recorded only by name. */
const OPTIONS: ts.CompilerOptions = {
  module: ts.ModuleKind.Preserve,
  target: ts.ScriptTarget.ESNext,
  strict: true,
  noLib: true,
  types: [],
};

const printer = ts.createPrinter({
  newLine: ts.NewLineKind.LineFeed,
  removeComments: true,
});

/** Returns the content of `tests/integration/tools/public_api.txt`. */
export function describePublicApi(): string {
  const entries = readEntryPoints();
  const program = loadDeclarations([...entries.values()]);
  const checker = program.getTypeChecker();
  const stable: ts.Symbol[] = [];
  const lists = [...entries].map(([specifier, file]) => {
    const source = program.getSourceFile(file);
    const module = source && checker.getSymbolAtLocation(source);
    const exports = module ? checker.getExportsOfModule(module) : [];
    const status = isExperimental(file) ? "experimental" : "stable";
    if (status === "stable") stable.push(...exports);
    const names = exports.map(({ name }) => name).sort();
    return [`# ${specifier} (${status})`, ...names].join("\n");
  });
  const count = new Set(stable.map(({ name }) => name)).size;
  return [
    `# ${count} stable names`,
    ...lists,
    "# Declarations that the stable entry points can reach",
    ...printReachable(checker, stable),
  ].join("\n\n") + "\n";
}

/** Loads each module as its `.d.ts`, which has no bodies or initializers. */
function loadDeclarations(files: readonly string[]): ts.Program {
  const host = ts.createCompilerHost(OPTIONS);
  const { fileExists, readFile } = host;
  host.fileExists = (path) =>
    !path.includes("node_modules") && fileExists(path);
  host.readFile = (fileName) =>
    ts.transpileDeclaration(readFile(fileName) ?? "", {
      compilerOptions: OPTIONS,
      fileName,
    }).outputText;
  return ts.createProgram(files, OPTIONS, host);
}

/** Prints the declarations of `roots` and of all they refer to, sorted by name. */
function printReachable(
  checker: ts.TypeChecker,
  roots: readonly ts.Symbol[],
): string[] {
  const resolve = (symbol: ts.Symbol) =>
    symbol.flags & ts.SymbolFlags.Alias
      ? checker.getAliasedSymbol(symbol)
      : symbol;
  const reached = new Set(roots.map(resolve));

  function visit(node: ts.Node): ts.Node | undefined {
    if (isHidden(node)) return undefined;
    // The properties that a function destructures are not part of its signature.
    if (ts.isObjectBindingPattern(node)) {
      return ts.factory.createIdentifier("_");
    }
    const symbol = ts.isIdentifier(node) && checker.getSymbolAtLocation(node);
    if (symbol) reached.add(resolve(symbol));
    return ts.visitEachChild(node, visit, undefined);
  }

  const printed: [name: string, text: string][] = [];
  // The loop also visits the symbols that `visit` adds.
  for (const { declarations = [], name } of reached) {
    const text = declarations
      .map((node) => ts.isVariableDeclaration(node) ? node.parent.parent : node)
      .filter((node) => node.parent && ts.isSourceFile(node.parent))
      .map((node) =>
        printer.printNode(
          ts.EmitHint.Unspecified,
          ts.visitEachChild(node, visit, undefined),
          node.getSourceFile(),
        ).replace(/^(?:export )?(?:declare )?/, "")
      ).join("\n");
    if (text !== "") printed.push([name, breakUnions(text)]);
  }
  return printed.sort().map(([, text]) => text);
}

/** Returns true for private and `@internal` members. */
function isHidden(node: ts.Node): boolean {
  if (!ts.isClassElement(node) && !ts.isTypeElement(node)) return false;
  if (node.name && ts.isPrivateIdentifier(node.name)) return true;
  // A private constructor tells users that they cannot call `new`.
  const isPrivate = !ts.isConstructorDeclaration(node) &&
    (ts.getCombinedModifierFlags(node) & ts.ModifierFlags.Private) !== 0;
  return isPrivate ||
    ts.getJSDocTags(node).some(({ tagName }) => tagName.text === "internal");
}

/** Gives each member of a long union its own line, so that diffs stay short. */
function breakUnions(text: string): string {
  return text.replace(/^( *)\S.{80,}$/gm, (line, indent) => {
    const parts = line.split(" | ");
    return parts.length < 5 ? line : parts.join(`\n${indent}    | `);
  });
}
