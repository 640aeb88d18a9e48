/**
 * The module graph of the project, from `deno info --json`.
 *
 * @module
 */
import { chooseConfig } from "./choose_config.ts";

const codeFolders = [
  "bench",
  "contrib",
  "examples",
  "src",
  "storage",
  "tests",
  "tools",
  "transports",
];
const textFolders = [...codeFolders, "docs", ".ci"];

/** An import. */
export interface Import {
  /** The importing file, relative to the root. */
  readonly from: string;
  /**
   * A file relative to the root, or a specifier such as `npm:zod` or `node:fs`.
   */
  readonly to: string;
  /** The specifier in the source. */
  readonly specifier: string;
  /** Whether `to` is a file of the project. */
  readonly isLocal: boolean;
  /** Whether the import only imports types. */
  readonly isTypeOnly: boolean;
  /** Whether the module is only loaded on demand, with `import()`. */
  readonly isDynamic: boolean;
}

/** All files of the project and their imports. */
export interface ModuleGraph {
  readonly files: readonly string[];
  readonly imports: readonly Import[];
  /** Modules that cannot be loaded, with the reason. */
  readonly errors: readonly string[];
}

/** A source file of the project. */
export interface SourceFile {
  readonly path: string;
  readonly text: string;
}

interface InfoDependency {
  readonly specifier: string;
  readonly isDynamic?: boolean;
  readonly code?: { readonly specifier?: string };
  readonly type?: { readonly specifier?: string };
}

interface InfoModule {
  readonly specifier: string;
  readonly error?: string;
  readonly dependencies?: readonly InfoDependency[];
}

interface Info {
  readonly modules: readonly InfoModule[];
}

/**
 * The architectural unit of a file, for example `core`, `storage/wal` or
 * `root`.
 */
export function unitOf(path: string): string {
  const parts = path.split("/");
  const [first = "", second = ""] = parts;
  if (parts.length === 1) return "root";
  if (first === "storage" || first === "transports") {
    return `${first}/${second.replace(/\.ts$/, "")}`;
  }
  return first === "src" ? second : first;
}

/** Reads the module graph of all TypeScript files with one call of Deno. */
export async function readModuleGraph(): Promise<ModuleGraph> {
  const root = new URL("../", import.meta.url).href;
  const files = ["mod.ts"];
  for (const folder of codeFolders) {
    for await (const path of walk(folder)) {
      if (path.endsWith(".ts")) files.push(path);
    }
  }
  const folder = await Deno.makeTempDir({ prefix: "balsa-graph-" });
  try {
    const entry = `${folder}/all.ts`;
    const lines = files.map((path) => `import "${root}${path}";\n`);
    await Deno.writeTextFile(entry, lines.join(""));
    return toGraph(await readInfo(entry), root, files.sort());
  } finally {
    await Deno.remove(folder, { recursive: true });
  }
}

/** Reads all code, documentation and configuration files. */
export async function readSources(): Promise<readonly SourceFile[]> {
  const paths: string[] = [];
  for await (const entry of Deno.readDir(".")) {
    if (entry.isFile && /\.(?:ts|md|json)$/.test(entry.name)) {
      paths.push(entry.name);
    }
  }
  for (const folder of textFolders) {
    for await (const path of walk(folder)) {
      if (/\.(?:ts|md|json|sh)$|\/run$/.test(path)) paths.push(path);
    }
  }
  return await Promise.all(
    paths.sort().map(async (path) => ({
      path,
      text: await Deno.readTextFile(path),
    })),
  );
}

/** Returns all modules that are loaded with `entry`, including `entry`. */
export function loadedBy(graph: ModuleGraph, entry: string): Set<string> {
  const loaded = new Set([entry]);
  for (const path of loaded) {
    for (const edge of graph.imports) {
      if (edge.from === path && !edge.isTypeOnly) loaded.add(edge.to);
    }
  }
  return loaded;
}

async function* walk(folder: string): AsyncIterable<string> {
  for await (const entry of Deno.readDir(folder)) {
    const path = `${folder}/${entry.name}`;
    if (entry.isDirectory) yield* walk(path);
    else yield path;
  }
}

async function readInfo(entry: string): Promise<Info> {
  const { stdout } = await new Deno.Command(Deno.execPath(), {
    args: ["info", "--json", "--config", chooseConfig(), entry],
    stdin: "null",
  }).output();
  return JSON.parse(new TextDecoder().decode(stdout));
}

function toGraph(
  info: Info,
  root: string,
  files: readonly string[],
): ModuleGraph {
  const imports: Import[] = [];
  const errors: string[] = [];
  // Build output is not a source, and may not exist yet.
  const isBuilt = (url: string) => url.startsWith(`${root}dist/`);
  for (const module of info.modules) {
    if (!module.specifier.startsWith(root)) continue;
    if (isBuilt(module.specifier)) continue;
    const from = module.specifier.slice(root.length);
    if (module.error !== undefined) errors.push(`${from}: ${module.error}`);
    for (const dependency of module.dependencies ?? []) {
      const target = dependency.code ?? dependency.type;
      if (target?.specifier === undefined) {
        errors.push(`${from}: cannot resolve ${dependency.specifier}`);
        continue;
      }
      if (isBuilt(target.specifier)) continue;
      const isLocal = target.specifier.startsWith(root);
      imports.push({
        from,
        to: isLocal
          ? target.specifier.slice(root.length)
          : target.specifier.replace(/^npm:\//, "npm:"),
        specifier: dependency.specifier,
        isLocal,
        isTypeOnly: dependency.code === undefined,
        isDynamic: dependency.isDynamic === true,
      });
    }
  }
  return { files, imports, errors };
}
