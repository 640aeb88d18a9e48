/**
 * Derives the flags from a schema of settings, and reads the settings from the
 * flags, the environment and the configuration file, in this order of
 * precedence.
 *
 * @module
 */
import { readFileSync } from "node:fs";
import { resolve } from "node:path";
import type * as z from "zod";
import {
  decodeText,
  describeSlip,
  findJsonLoss,
  type FlagSpec,
  usage,
  variableName,
} from "../internal.ts";
import { messageOf } from "../util/errors.ts";
import { type Form, FORMS } from "./forms.ts";

/** The flags and the environment variables of the process. */
export interface ConfigSources {
  readonly flags: ReadonlyMap<string, string>;
  readonly env: Readonly<Record<string, string | undefined>>;
}

/**
 * The variables that Kubernetes sets for a service whose name begins with
 * balsa.
 */
const SERVICE_LINK = /_SERVICE_(HOST|PORT)|_PORT(_\d+_\w+)?$/;

/** A value schema with a description and an optional default. */
type Setting = z.ZodOptional | z.ZodDefault | z.ZodPrefault;

/** Settings by their names. */
export type Settings = z.ZodObject<Record<string, Setting>>;

/** Returns the flags of the settings. Their help ends with the default. */
export function toFlags({ shape }: Settings): (FlagSpec & Form)[] {
  return Object.entries(shape).map(([name, { def, description }]) => {
    const form = FORMS.get(def.innerType);
    if (form === undefined || description === undefined) {
      throw new TypeError(
        `Cannot declare --${name}: its schema must come from forms.ts and have a description`,
      );
    }
    const isShown = def.type !== "optional" && form.value !== undefined;
    const help = isShown ? `${description} (${def.defaultValue})` : description;
    return { ...form, name, help };
  });
}

/**
 * Reads and checks each setting.
 *
 * @throws {ExitError} Code 2, with the setting and its source in the message.
 */
export function readSettings<T extends Settings>(
  schema: T,
  { env, flags }: ConfigSources,
): z.output<T> {
  const path = flags.get("config") || env[variableName("config")] || "";
  const file = path === "" ? new Map() : readConfigFile(path);
  for (const name of file.keys()) {
    if (name !== "config" && Object.hasOwn(schema.shape, name)) continue;
    throw usage(
      `Cannot use the configuration file ${path}: unknown setting "${name}"`,
    );
  }
  const find = (name: string): [value: unknown, from: string] => {
    if (flags.has(name)) return [flags.get(name), ""];
    const variable = variableName(name);
    // Empty variables count as unset, because shells and containers often
    // create them. But the default directory would hide a missing volume.
    if (name === "data" && env[variable] === "") {
      throw usage(
        `Cannot use ${variable}: it is empty. Earlier starts have used ${
          file.has(name)
            ? `the directory in ${path}`
            : `the default directory in ${JSON.stringify(resolve("etcd-data"))}`
        }: to keep using it, unset the variable`,
      );
    }
    if (env[variable]) return [env[variable], ` from ${variable}`];
    return [file.get(name), ` from ${path}`];
  };
  const values = Object.keys(schema.shape).map((name) => [name, find(name)[0]])
    .filter(([, value]) => value !== undefined);
  const { data, error, success } = schema.safeParse(Object.fromEntries(values));
  if (success) return data;
  const [issue] = error.issues;
  const name = String(issue?.path[0]);
  const [value, from] = find(name);
  const flag = toFlags(schema).find((flag) => flag.name === name);
  const slip = typeof value === "string" && value && describeSlip(value);
  const found = issue?.code === "custom" && issue.params?.found ||
    `is ${slip || JSON.stringify(value)}`;
  throw usage(
    `Cannot use --${name}${from}: it ${found}, expected ${flag?.expected}`,
  );
}

/**
 * Returns unknown, possibly misspelled `BALSA_` variables. They are not an
 * error, because the variables of `balsa` share the prefix.
 */
export function unknownVariables(
  names: readonly string[],
  env: ConfigSources["env"],
): string[] {
  const known = new Set(names.map(variableName));
  return Object.keys(env).filter((name) =>
    name.startsWith("BALSA_") && env[name] && !known.has(name) &&
    !SERVICE_LINK.test(name)
  );
}

function readConfigFile(path: string): ReadonlyMap<string, unknown> {
  try {
    const text = decodeText(readFileSync(path), "it");
    const parsed: unknown = JSON.parse(text);
    const isObject = typeof parsed === "object" && parsed !== null &&
      !Array.isArray(parsed);
    const loss = isObject && findJsonLoss(text);
    if (loss) throw new RangeError(loss);
    if (isObject) return new Map(Object.entries(parsed));
  } catch (error) {
    // A syntax error may quote the file, which could be the secret by mistake.
    const reason = error instanceof SyntaxError
      ? `invalid JSON${/ at position .*/.exec(error.message) ?? ""}`
      : messageOf(error);
    throw usage(`Cannot read the configuration file ${path}: ${reason}`);
  }
  throw usage(
    `Cannot read the configuration file ${path}: it must contain one JSON object`,
  );
}
