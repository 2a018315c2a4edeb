// This file maps the fields of any message to text and back, by the rules that the schema declares (rules.proto).
// It names no kind, and does no I/O.

import {
  type DescEnumValue,
  type DescField,
  type DescMessage,
  getOption,
  type JsonObject,
  type JsonValue,
  ScalarType,
} from "@bufbuild/protobuf";
import { FeatureSet_FieldPresence } from "@bufbuild/protobuf/wkt";
import { output_only, refers_to, vm_only, word } from "@/gen/argon/v1/rules_pb";
import { type Values } from "@/lib/action";
import { exactDuration, exactSize } from "@/lib/format";
import { FieldError, lines, match, parseSeconds, parseSize } from "@/lib/parse";

/** A field that has one input. A list of messages is one leaf, whose rows have leaves of their own. */
export interface Leaf {
  /** The JSON names of the parents and the field, joined by dots. */
  path: string;
  field: DescField;
  parents: DescField[];
}

const isObject = (f: DescField) => !!f.message && !f.message.typeName.startsWith("google.protobuf.");
export const isRows = (f: DescField) => f.fieldKind === "list" && isObject(f);
export const isMany = (f: DescField) => f.fieldKind === "list" || f.fieldKind === "map";
export const isSize = (f: DescField) => f.scalar === ScalarType.UINT64 && f.name.includes("bytes");
export const isDuration = (f: DescField) => f.message?.name === "Duration";
export const isSecret = (f: DescField) => !!f.proto.options?.debugRedact;
export const hasPresence = (f: DescField) => f.presence === FeatureSet_FieldPresence.EXPLICIT;
export const targetKind = (f: DescField) => getOption(f, refers_to).kind;

function findLeaves(message: DescMessage, parents: DescField[]): Leaf[] {
  return message.fields.flatMap((field) => {
    if (getOption(field, output_only) || (parents.length > 0 && getOption(field, vm_only))) return [];
    if (field.fieldKind === "message" && isObject(field)) return findLeaves(field.message, [...parents, field]);
    return { path: [...parents, field].map((f) => f.jsonName).join("."), field, parents };
  });
}

const knownLeaves = new Map<DescMessage, Leaf[]>();

/** Returns the leaves that clients can set in a message. The caller must not modify the result. */
export function leavesOf(message: DescMessage): Leaf[] {
  if (!knownLeaves.has(message)) knownLeaves.set(message, findLeaves(message, []));
  return knownLeaves.get(message)!;
}

const initialisms =
  /\b(acme|api|as|bgp|ca|cd|cidr|cpu|dns|gid|http|id|iops|ip|mac|mtu|nat|nfs|nic|oidc|pci|pem|smb|smtp|ssh|tpm|uid|url|usb|uuid|vlan)(s?)\b/g;

/** Derives a label such as "Allowed IPs" from a field's name. */
export function labelOf(f: DescField): string {
  const name = targetKind(f) ? f.name.replace(/_id(s?)$/, "$1") : f.name.replace(/_bytes$/, "");
  const words = name.replaceAll("_", " ").replace(initialisms, (_, short, plural) => short.toUpperCase() + plural);
  return words[0].toUpperCase() + words.slice(1);
}

/** Returns the short form of an enum value, as in documents. */
export const enumWord = (v: DescEnumValue) => getOption(v, word) || v.localName.toLowerCase().replaceAll("_", "-");

export const isBelow = (path: string, prefix: string) => `${path}.`.startsWith(`${prefix}.`);

export function valueAt(json: JsonValue | undefined, path: string): JsonValue | undefined {
  return path.split(".").reduce((at, name) => (at as JsonObject | undefined)?.[name], json);
}

export function setValue(json: JsonObject, path: string, value: JsonValue) {
  const names = path.split(".");
  const parent = names.slice(0, -1).reduce((at, name) => (at[name] ??= {}) as JsonObject, json);
  parent[names.at(-1)!] = value;
}

/** Quotes an element of a list that a line could not hold unchanged. */
const quote = (text: string) => (/^$|^[\s"]|\s$|[\r\n]/.test(text) ? JSON.stringify(text) : text);

function unquote(line: string): string {
  try {
    return line.startsWith('"') ? JSON.parse(line) : line;
  } catch {
    return line; // The quotation mark is part of the value.
  }
}

function formatOne(f: DescField, json: JsonValue): string {
  if (isObject(f)) return formatRow(toValues(leavesOf(f.message!), json));
  if (isSize(f)) return exactSize(BigInt(json as string));
  if (isDuration(f)) return exactDuration(parseFloat(json as string)) || "0s";
  if (f.scalar === ScalarType.BOOL) return json ? "on" : "off";
  const value = f.enum?.values.find((v) => v.name === json);
  return value ? enumWord(value) : String(json);
}

function parseOne(f: DescField, text: string): JsonValue {
  if (isObject(f)) return toJsonObject(leavesOf(f.message!), JSON.parse(text));
  if (isSize(f)) return String(parseSize(text));
  if (isDuration(f)) return `${Number(parseSeconds(text).toFixed(9))}s`;
  if (f.enum) return f.enum.values.find((v) => enumWord(v) === text)?.name ?? text;
  switch (f.scalar) {
    case ScalarType.STRING:
      return text;
    case ScalarType.BOOL:
      return text === "on";
    case ScalarType.BYTES:
      return btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(""));
    case ScalarType.INT64:
      return match(text, /^(-?\d{1,18})$/, "number", "a whole number")[0];
    case ScalarType.UINT64:
      return match(text, /^(\d{1,19})$/, "number", "a whole number")[0];
    default:
      return Number(match(text, /^(\d{1,9})$/, "number", "a whole number of at most 9 digits")[0]);
  }
}

/** Returns the line that holds one row of a list of messages. */
export const formatRow = (row: Values) => JSON.stringify(Object.fromEntries(Object.entries(row).filter(([, v]) => v)));

/** Formats the JSON of a field. A list or a map has one element on each line. */
export function formatValue(f: DescField, json?: JsonValue): string {
  if (json === undefined) return "";
  if (!isMany(f)) return formatOne(f, json);
  const items = Array.isArray(json)
    ? json.map((item) => formatOne(f, item))
    : Object.entries(json as JsonObject).map((pair) => pair.join("="));
  return (f.fieldKind === "map" ? items.sort() : items).map(quote).join("\n");
}

/** Is the inverse of formatValue. */
function parseValue(f: DescField, text: string): JsonValue {
  if (!isMany(f)) return parseOne(f, text);
  const items = lines(text).map(unquote);
  if (f.fieldKind === "list") return items.map((item) => parseOne(f, item));
  return Object.fromEntries(items.map((item) => match(item, /^([^=]+)=(.*)$/s, "entry", "KEY=VALUE")));
}

export const toValues = (leaves: Leaf[], json?: JsonValue): Values =>
  Object.fromEntries(leaves.map(({ path, field }) => [path, formatValue(field, valueAt(json, path))]));

/** Returns the JSON of the message that has the values. It throws a FieldError for invalid input. */
export function toJsonObject(leaves: Leaf[], values: Values): JsonObject {
  const json = {};
  for (const { path, field } of leaves) {
    try {
      if (values[path]) setValue(json, path, parseValue(field, values[path]));
    } catch (error) {
      throw new FieldError(path, (error as Error).message);
    }
  }
  return json;
}

/** Returns the value of a leaf in a document. It hides a secret, and keeps input that cannot be parsed yet. */
export function documentValue({ field }: Leaf, text: string): JsonValue {
  if (!text && !isMany(field))
    return field.scalar === ScalarType.STRING ? "" : field.scalar === ScalarType.BOOL ? false : 0;
  if (isSecret(field)) return isMany(field) ? ["SECRET"] : "SECRET";
  try {
    return isMany(field) || !(field.enum || isSize(field)) ? parseValue(field, text) : text;
  } catch {
    return text;
  }
}

/** Returns the update mask for a changed leaf. It names the outermost parent that has become empty, to unset that. */
export function maskPath({ parents, field, path }: Leaf, after: JsonObject): string {
  const names = path.split(".");
  const empty = parents.findIndex((parent, i) => !parent.oneof && !valueAt(after, names.slice(0, i + 1).join(".")));
  return (empty < 0 ? [...parents, field] : parents.slice(0, empty + 1)).map((f) => f.name).join(".");
}

/** Returns one text for each element of a value, for display. */
export function describe(f: DescField, text: string): string[] {
  if (!isRows(f)) return isMany(f) ? lines(text) : [text].filter(Boolean);
  return lines(text).map((line) => {
    const row: Values = JSON.parse(line);
    const parts = leavesOf(f.message!).filter(({ path }) => row[path]);
    return parts.map(({ path, field }) => `${labelOf(field)}: ${describe(field, row[path]).join(" ")}`).join(", ");
  });
}

/** Returns the names of one kind that the JSON of a message refers to. */
export function references(message: DescMessage, json: JsonValue | undefined, kind: string): string[] {
  return leavesOf(message).flatMap(({ path, field }) => {
    const items = [valueAt(json, path) ?? []].flat();
    if (isRows(field)) return items.flatMap((row) => references(field.message!, row, kind));
    return targetKind(field) === kind ? (items as string[]) : [];
  });
}

/** Returns the kinds that a message can refer to. */
export const targetKinds = (message: DescMessage): string[] =>
  leavesOf(message).flatMap(({ field }) => (isRows(field) ? targetKinds(field.message!) : targetKind(field) || []));
