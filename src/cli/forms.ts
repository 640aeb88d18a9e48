/**
 * Validates arguments and flag values. A placeholder in the help, such as
 * `TIME` or `tcp|http`, means the same format in every command.
 *
 * @module
 */
import { isPeerAddress } from "../codec/kinds/address.ts";
import { splitList } from "../codec/kinds/list.ts";
import { findPathSlip, PATH, PATH_SLIPS } from "../codec/kinds/path.ts";
import { describeSlip, SLIPS } from "../codec/kinds/slips.ts";
import { usage } from "./exit.ts";

/** A predicate, and what the error message says was expected. */
type Form = readonly [has: (text: string) => boolean, expected: string];

const ID: Form = [isId, "a whole number of at least 1"];
const COUNT: Form = [(text) => /^\d{1,15}$/.test(text), "a whole number"];
/** Any text but an empty one, because stored names may have slips. */
const TEXT: Form = [() => true, "some text"];
const ANY_PATH: Form = [(text) => PATH.safeParse(text).success, "a path"];

/** Flags whose value may be the credential itself, passed by mistake. */
const CREDENTIAL_FLAG = /^--(.*(token|secret)-file|ca|cert|cert-key)$/;

/** Any other placeholder accepts any string, even an empty one. */
const FORMS: Readonly<Partial<Record<string, Form>>> = {
  BACKUP: ANY_PATH,
  DIR: ANY_PATH,
  FILE: ANY_PATH,
  GROUP: [(text) => !/^\.\.?$/.test(text), "the number or the name of a group"],
  NAME: TEXT,
  PATH: ANY_PATH,
  USER: TEXT,
  "URL,…": TEXT,
  ID,
  HEX: [(text) => /^[0-9a-f]{32}$/.test(text), "32 hexadecimal digits"],
  INDEX: ID,
  N: ID,
  VERSION: COUNT,
  TIME: [
    (text) => /^\d{1,9}(ms|s|m)?$/.test(text),
    "a time such as 10s or 500ms",
  ],
  "HOST:PORT": [isPeer, "HOST:PORT that other members can reach"],
  MEMBER: [isMember, "the id of a member, or its address as HOST:PORT"],
  "MEMBER=HOST:PORT": [
    (text) => isAssignment(text, isMember),
    "a member and its new address, such as 4=10.0.0.5:9001",
  ],
  "[ID=]HOST:PORT": [
    (text) => isPeer(text) || isAssignment(text, isId),
    "HOST:PORT or ID=HOST:PORT",
  ],
  "[ID=]HOST:PORT,…": [
    (text) =>
      splitList(text).every(isPeer) ||
      splitList(text).every((item) => isAssignment(item, isId)),
    "HOST:PORT,HOST:PORT,… or ID=HOST:PORT,ID=HOST:PORT,…",
  ],
};

/**
 * Checks a value against its placeholder.
 *
 * @param what Names the argument or the flag in the error message.
 * @throws {ExitError} Code 2, if the value has another form.
 */
export function checkForm(
  what: string,
  placeholder: string,
  value: string,
): void {
  const choices = parseChoices(placeholder);
  const form: Form | undefined = choices.length > 0
    ? [(text) => choices.includes(text), choices.join(", ")]
    : FORMS[placeholder];
  if (form === undefined) return;
  if (value === "") throw usage(`Cannot use ${what}: it is empty`);
  const [has, expected] = form;
  if (has(value)) return;
  if (CREDENTIAL_FLAG.test(what)) {
    throw usage(`Cannot use ${what}: its path ${findPathSlip(value)}`);
  }
  const slip = describeSlip(value, form === ANY_PATH ? PATH_SLIPS : SLIPS);
  throw usage(
    `Cannot use ${what}: it is ${slip ?? `"${value}"`}, expected ${expected}`,
  );
}

/** Returns the words in a placeholder such as `tcp|http`. */
export function parseChoices(placeholder: string): string[] {
  return /^[a-z-]+(\|[a-z-]+)+$/.test(placeholder)
    ? placeholder.split("|")
    : [];
}

/** Parses a time such as `5s`, `500ms` or `500` into milliseconds. */
export function parseTime(text: string): number {
  const amount = Number.parseInt(text, 10);
  if (text.endsWith("ms")) return amount;
  if (text.endsWith("s")) return amount * 1_000;
  return text.endsWith("m") ? amount * 60_000 : amount;
}

/** Returns true for the id of a member or a group. */
export function isId(text: string): boolean {
  return /^[1-9]\d{0,15}$/.test(text) && Number.isSafeInteger(Number(text));
}

/** Returns true for the address of a member, with any transport. */
function isPeer(text: string): boolean {
  return isPeerAddress(text) && !/[,=]/.test(text);
}

function isMember(text: string): boolean {
  return isId(text) || isPeer(text);
}

function isAssignment(text: string, isName: (text: string) => boolean) {
  const [name = "", address = "", ...rest] = text.split("=");
  return isName(name) && isPeer(address) && rest.length === 0;
}
