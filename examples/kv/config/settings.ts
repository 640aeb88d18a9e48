/**
 * Reads single settings from the flags, the environment and the configuration
 * file.
 *
 * @module
 */
import { readFileSync } from "node:fs";
import { messageOf } from "@balsa/raft/internal";
import { type FlagSpec, usage, variableOf } from "@balsa/raft/internal/cli";
import * as z from "zod";

/** The flags and the environment variables of the process. */
export interface ConfigSources {
  readonly flags: ReadonlyMap<string, string>;
  readonly env: Readonly<Record<string, string | undefined>>;
}

const switchSchema = z.union([
  z.boolean(),
  z.enum(["true", "false"]).transform((word) => word === "true"),
]);

/** Finds settings by precedence and remembers the source of each one. */
export class Settings {
  readonly #specs: readonly FlagSpec[];
  readonly #sources: ConfigSources;
  readonly #file: ReadonlyMap<string, unknown>;
  readonly #path: string;

  /** @throws {ExitError} Code 2, if the configuration file is wrong. */
  constructor(specs: readonly FlagSpec[], sources: ConfigSources) {
    this.#specs = specs;
    this.#sources = sources;
    this.#path = sources.flags.get("config") ||
      sources.env[variableOf("config")] || "";
    this.#file = this.#path === "" ? new Map() : readConfigFile(this.#path);
    for (const name of this.#file.keys()) this.#checkKnown(name);
  }

  /**
   * Returns a setting, or `undefined` if it is not set.
   *
   * @param wanted Completes the error message, for example `expected a port`.
   * @throws {ExitError} Code 2, if the schema refuses the value.
   */
  read<T>(name: string, schema: z.ZodType<T>, wanted: string): T | undefined {
    const found = this.#find(name);
    if (found === undefined) return undefined;
    const parsed = schema.safeParse(found.value);
    if (parsed.success) return parsed.data;
    throw usage(
      `Cannot use --${name}${found.from}: it is ${
        JSON.stringify(found.value)
      }, ${wanted}`,
    );
  }

  /** Reads an on/off setting, which is off by default. */
  isOn(name: string): boolean {
    return this.read(name, switchSchema, "expected true or false") ?? false;
  }

  /** Returns true if a setting is set. */
  has(name: string): boolean {
    return this.#find(name) !== undefined;
  }

  #find(name: string): { value: unknown; from: string } | undefined {
    const flag = this.#sources.flags.get(name);
    if (flag !== undefined) return { value: flag, from: "" };
    const variable = variableOf(name);
    const value = this.#sources.env[variable];
    // Treat empty variables as unset, because shells and containers often
    // create them.
    if (value !== undefined && value !== "") {
      return { value, from: ` from ${variable}` };
    }
    return this.#file.has(name)
      ? { value: this.#file.get(name), from: ` from ${this.#path}` }
      : undefined;
  }

  #checkKnown(name: string): void {
    if (name !== "config" && this.#specs.some((spec) => spec.name === name)) {
      return;
    }
    throw usage(
      `Cannot use the configuration file ${this.#path}: unknown setting "${name}"`,
    );
  }
}

function readConfigFile(path: string): ReadonlyMap<string, unknown> {
  try {
    const parsed: unknown = JSON.parse(readFileSync(path, "utf8"));
    const isObject = Object.getPrototypeOf(parsed ?? 0) === Object.prototype;
    if (isObject) return new Map(Object.entries(Object(parsed)));
  } catch (error) {
    throw usage(
      `Cannot read the configuration file ${path}: ${messageOf(error)}`,
    );
  }
  throw usage(
    `Cannot read the configuration file ${path}: expected one JSON object`,
  );
}
