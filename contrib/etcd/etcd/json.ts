/**
 * Converts messages to JSON and back, as etcd's JSON gateway does.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import {
  type Field,
  fieldsOf,
  isDefault,
  type Message,
  type MessageName,
  missing,
  type Reply,
  toId,
} from "./messages.ts";
import { malformed, valueAt } from "./protobuf.ts";
import type { Format } from "./service.ts";

const BASE64 = /^[A-Za-z0-9+/]*={0,2}$/;
const INTEGER = /^-?\d{1,20}$/;

/** The format of the JSON gateway. */
export const JSON_FORMAT: Format<unknown> = {
  decode: fromJson,
  encode: toJson,
  join(parts) {
    const joined: Record<string, unknown> = {};
    for (
      const [name, value] of parts.flatMap((part) => Object.entries(part ?? {}))
    ) {
      const list = joined[name];
      if (!Array.isArray(list)) joined[name] = value;
      else for (const one of value) list.push(one);
    }
    return joined;
  },
};

/**
 * Reads a message from parsed JSON. Ignores unknown fields.
 *
 * @throws {EtcdError} `InvalidArgument` if a field has the wrong type.
 */
function fromJson<N extends MessageName>(
  name: N,
  json: unknown,
): Message<N>;
function fromJson(name: MessageName, json: unknown): object {
  return readMessage(fieldsOf(name), json);
}

/** Returns a message as data for `JSON.stringify`. */
export function toJson<N extends MessageName>(
  name: N,
  message: Reply<N> | Message<N>,
): Readonly<Record<string, unknown>> {
  return writeMessage(fieldsOf(name), message);
}

function readMessage(fields: readonly Field[], json: unknown): object {
  if (typeof json !== "object" || json === null || Array.isArray(json)) {
    throw malformed("expected a JSON object");
  }
  return Object.fromEntries(fields.map((field) => {
    const { isList, jsonName, name } = field;
    const value: unknown = Reflect.get(json, jsonName) ??
      Reflect.get(json, name) ?? undefined;
    if (value === undefined) return [name, missing(field)];
    if (!isList) return [name, readValue(field, value)];
    if (!Array.isArray(value)) throw malformed(`${jsonName} is not a list`);
    return [name, value.map((one) => readValue(field, one))];
  }));
}

function readValue(field: Field, value: unknown): unknown {
  const { fields, jsonName, type, values } = field;
  if (fields !== undefined) return readMessage(fields, value);
  if (values !== undefined) {
    return typeof value === "string" && values.includes(value)
      ? value
      : valueAt(field, Number(value));
  }
  switch (type) {
    case "bool":
      if (typeof value === "boolean") return value;
      break;
    case "string":
      if (typeof value === "string") return value;
      break;
    case "bytes":
      if (
        typeof value === "string" && value.length % 4 === 0 &&
        BASE64.test(value)
      ) return new Uint8Array(Buffer.from(value, "base64"));
      break;
    case "id":
      if (INTEGER.test(`${value}`)) return toId(BigInt(`${value}`));
      break;
    default:
      if (INTEGER.test(`${value}`)) return Number(value);
  }
  throw malformed(`${jsonName} is not valid`);
}

function writeMessage(
  fields: readonly Field[],
  message: object,
): Readonly<Record<string, unknown>> {
  const json: Record<string, unknown> = {};
  for (const field of fields) {
    const value: unknown = Reflect.get(message, field.name);
    if (isDefault(field, value)) continue;
    if (!Array.isArray(value)) json[field.jsonName] = writeValue(field, value);
    else if (value.length > 0) {
      json[field.jsonName] = value.map((one) => writeValue(field, one));
    }
  }
  return json;
}

function writeValue({ fields, type }: Field, value: unknown): unknown {
  if (value instanceof Uint8Array) {
    const { buffer, byteLength, byteOffset } = value;
    return Buffer.from(buffer, byteOffset, byteLength).toString("base64");
  }
  if (fields !== undefined && typeof value === "object" && value !== null) {
    return writeMessage(fields, value);
  }
  return ["id", "int64", "uint64"].includes(type) ? `${value}` : value;
}
