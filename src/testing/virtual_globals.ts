/**
 * Gives the handlers of a machine a clock and random numbers that a test
 * controls. The globals are replaced only during the synchronous calls of the
 * machine, so the test runner and the rest of the program never see them.
 *
 * @module
 */
import {
  INTERNALS,
  internalsOf,
  type MachineInternals,
} from "../contracts/machine_internals.ts";
import { isRecord } from "../util/is_object.ts";
import {
  replaceDate,
  type ReplacedGlobal,
  withReplaced,
} from "../util/replace_globals.ts";

/** What the handlers see in place of the runtime's clocks and entropy. */
export interface VirtualGlobals {
  /** For `Date.now()` and `new Date()`. */
  wallNow(): number;
  /** For `performance.now()`. */
  now(): number;
  /** Drives `Math.random` and `crypto`. If omitted, neither is replaced. */
  readonly random?: (() => number) | undefined;
}

type Method = (...args: unknown[]) => unknown;

/** The public methods that may run handlers or read the clock. */
const WITH_HANDLERS: readonly PropertyKey[] = [
  "dueCommands",
  "inspect",
  "query",
];

/** Hooks that read no clock, and are polled too often to replace the globals. */
const GETTERS = [
  "countWrites",
  "isScanning",
  "isWorking",
  "reservedBytes",
  "stateBytes",
  "stateParts",
  "versions",
];

/**
 * Returns a machine that behaves like `machine`, but sees `globals`.
 *
 * @param overrides Replace methods of the machine, and also see `globals`.
 * @param internals Replace those of the machine. Their hooks see `globals`.
 */
export function withVirtualGlobals<Machine extends object>(
  machine: Machine,
  globals: VirtualGlobals,
  overrides: Partial<Machine> = {},
  internals: MachineInternals = internalsOf(machine),
): Machine {
  const replacements = replacementsFor(globals);
  const virtual =
    <Args extends unknown[], T>(work: (...args: Args) => T) =>
    (...args: Args) => withReplaced(replacements, () => work(...args));
  const virtualHooks = (own: object) => {
    const copy: Record<string, unknown> = { ...own };
    for (const [name, hook] of Object.entries(copy)) {
      if (typeof hook !== "function" || GETTERS.includes(name)) continue;
      copy[name] = virtual(hook as Method);
    }
    return copy;
  };
  const { effects } = internals;
  const hooks = virtualHooks({
    ...internals,
    effects: effects && {
      ...effects,
      fork: () => {
        const own = effects.fork();
        return { execute: virtual(own.execute.bind(own)) };
      },
    },
  });
  for (const [name, capability] of Object.entries(hooks)) {
    if (isRecord(capability)) hooks[name] = virtualHooks(capability);
  }
  // Proxy a stand-in, because a proxy cannot replace the methods of a frozen
  // target. Methods are bound to the machine for the sake of its private
  // fields.
  return new Proxy<Machine>(Object.create(machine), {
    get(_, name) {
      if (name === INTERNALS) return hooks;
      const value = Reflect.get(overrides, name) ?? Reflect.get(machine, name);
      // A schema can be a function with properties.
      if (typeof value !== "function" || name === "command") return value;
      const method: Method = value.bind(machine);
      return WITH_HANDLERS.includes(name) ? virtual(method) : method;
    },
    set: (_, name, value) => Reflect.set(machine, name, value),
  });
}

function replacementsFor(globals: VirtualGlobals): ReplacedGlobal[] {
  const { random } = globals;
  const wallNow = () => Math.floor(globals.wallNow());
  const clocks: ReplacedGlobal[] = [
    ...replaceDate(wallNow),
    [performance, "now", () => globals.now()],
  ];
  if (random === undefined) return clocks;
  const fill = <T extends ArrayBufferView>(array: T): T => {
    const { buffer, byteLength, byteOffset } = array;
    const bytes = new Uint8Array(buffer, byteOffset, byteLength);
    for (let at = 0; at < byteLength; at++) bytes[at] = random() * 256;
    return array;
  };
  return [
    ...clocks,
    [Math, "random", random],
    [crypto, "getRandomValues", fill],
    [crypto, "randomUUID", () => drawUuid(random)],
  ];
}

function drawUuid(random: () => number): string {
  return "xxxxxxxx-xxxx-4xxx-yxxx-xxxxxxxxxxxx".replace(/[xy]/g, (place) => {
    const digit = Math.floor(random() * 16);
    return (place === "x" ? digit : 8 + digit % 4).toString(16);
  });
}
