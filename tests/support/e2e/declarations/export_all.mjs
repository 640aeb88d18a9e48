/**
 * Exports every value that a program can obtain from `service.mts` and from the
 * entry points in the arguments, and prints the errors of emitting declarations.
 *
 * Each module gets its own program, because tsc can name a type only through the
 * entry points that the program has loaded.
 */
import { writeFileSync } from "node:fs";
import process from "node:process";

// TypeScript is installed only in the test's project.
const { default: ts } = await import(import.meta.resolve("typescript"));

const OPTIONS = {
  declaration: true,
  module: ts.ModuleKind.NodeNext,
  target: ts.ScriptTarget.ESNext,
  outDir: "built",
  skipLibCheck: true,
  strict: true,
};
const FILE = "exported.mts";
const ITERABLE = /^(?:Readonly)?(?:Array|Set)$|Itera|Generator/;
const HELPERS = `
declare const anything: never;
declare function itemOf<T>(items: T):
  T extends Iterable<infer Item> | AsyncIterable<infer Item> ? Item : never;
declare function narrow<Shape>(): <T>(union: T) =>
  T extends Shape ? keyof Shape extends keyof T ? T : never : never;
`;

const host = ts.createCompilerHost(OPTIONS);
const { getSourceFile } = host;
const parsed = new Map();
host.getSourceFile = (name, ...rest) => {
  if (!parsed.has(name)) parsed.set(name, getSourceFile(name, ...rest));
  return parsed.get(name);
};

function compile(code) {
  writeFileSync(FILE, code);
  parsed.delete(FILE);
  return ts.createProgram([FILE], OPTIONS, host);
}

/**
 * Excludes private and experimental members, and those of the runtime and of other
 * packages.
 */
function isOurs(declaration) {
  if (declaration === undefined) return true;
  const { fileName } = declaration.getSourceFile();
  const flags = ts.getCombinedModifierFlags(declaration);
  const isExperimental = ts.getJSDocTags(declaration)
    .some(({ tagName }) => tagName.text === "experimental");
  return !isExperimental && !/node_modules\/(?!@balsa)/.test(fileName) &&
    !(flags & ts.ModifierFlags.NonPublicAccessibilityModifier);
}

function fieldsOf(checker, type) {
  return type.getProperties()
    .filter(({ name }) => /^[a-z]\w*$/i.test(name) && name !== "prototype")
    .filter(({ declarations }) => isOurs(declarations?.[0]))
    .map((field) => [
      field.name,
      checker.getTypeOfSymbol(field),
      field.flags & ts.SymbolFlags.Optional,
    ]);
}

/** Yields the type and expression of each value that is one step from `value`. */
function* stepsFrom(checker, nullable, value) {
  const type = nullable.getNonNullableType();
  if (type !== nullable) return yield [type, `${value}!`];
  const awaited = checker.getAwaitedType(type) ?? type;
  if (awaited !== type) return yield [awaited, `(await ${value})`];
  const [item] = type.typeArguments ?? [];
  if (item !== undefined && ITERABLE.test(type.symbol?.name)) {
    yield [item, `itemOf(${value})`];
  }
  const callees = [
    [value, type.getCallSignatures()],
    [`new (${value})`, type.getConstructSignatures()],
  ];
  for (const [callee, signatures] of callees) {
    for (const signature of signatures) {
      if (!isOurs(signature.declaration)) continue;
      const args = checker.getExpandedParameters(signature)[0].map(() =>
        "anything"
      );
      if (signature.typeParameters === undefined) {
        yield [signature.getReturnType(), `${callee}(${args})`];
      } else if (!calledByService.has(signature.declaration)) {
        console.log(`service.mts must call the generic function ${callee}`);
      }
    }
  }
  const fields = fieldsOf(checker, type);
  for (const [name, field] of fields) yield [field, `${value}.${name}`];
  for (const variant of type.isUnion() ? type.types : []) {
    const shape = fieldsOf(checker, variant).map(
      ([name, field, isOptional]) => {
        const tag = field.isStringLiteral() ? `"${field.value}"` : "unknown";
        return `${name}${isOptional ? "?" : ""}: ${tag}`;
      },
    );
    if (shape.length > 0) yield [variant, `narrow<{ ${shape} }>()(${value})`];
  }
}

/** Returns one expression for each type that is reachable from the import. */
function listValues(header) {
  const program = compile(header);
  const checker = program.getTypeChecker();
  const [{ importClause }] = program.getSourceFile(FILE).statements;
  const root = checker.getTypeAtLocation(importClause.namedBindings.name);
  const values = new Map([[root, "api"]]);
  for (const [type, value] of values) {
    for (const [next, expression] of stepsFrom(checker, type, value)) {
      if (!values.has(next)) values.set(next, expression);
    }
  }
  // A generic method counts only through its results, which `service.mts` exports.
  return [...values]
    .filter(([type]) => !type.getCallSignatures()[0]?.typeParameters)
    .map(([, value]) => value);
}

function printErrors(specifier, program) {
  for (const error of ts.getPreEmitDiagnostics(program)) {
    const [line] = error.file.text.slice(error.start).split("\n");
    const message = ts.flattenDiagnosticMessageText(error.messageText, " ");
    console.log(`${specifier}: ${line} TS${error.code}: ${message}`);
  }
}

const service = ts.createProgram(["service.mts"], OPTIONS, host);
const calledByService = new Set();
service.getSourceFile("service.mts").forEachChild(function visit(node) {
  if (ts.isCallOrNewExpression(node)) {
    const { declaration } = service.getTypeChecker().getResolvedSignature(node);
    calledByService.add(declaration);
  }
  node.forEachChild(visit);
});
printErrors("service.mts", service);
// Like another package of a monorepo, the next program sees only declarations.
service.emit();

for (const specifier of ["./built/service.mjs", ...process.argv.slice(2)]) {
  const header = `import * as api from "${specifier}";${HELPERS}`;
  const lines = listValues(header)
    .map((value, at) => `export const value${at} = ${value};`);
  printErrors(specifier, compile(header + lines.join("\n")));
}
