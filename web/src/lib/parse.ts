// These functions parse form input in the syntax of the CLI. They throw errors that are shown in the form.

import { secondsPer, sum } from "@/lib/format";

/** An error that a form shows beside the field with the given name. */
export class FieldError extends Error {
  constructor(
    readonly field: string,
    message: string,
  ) {
    super(message);
  }
}

export const lines = (text: string) =>
  text
    .split("\n")
    .map((line) => line.trim())
    .filter(Boolean);

export function match(text: string, pattern: RegExp, noun: string, want: string): string[] {
  const groups = pattern.exec(text);
  if (!groups) throw new Error(`Invalid ${noun} "${text}" (want ${want}).`);
  return groups.slice(1);
}

/** Parses a size such as "1.5GiB". Empty input gives undefined. */
export function parseSize(text: string): bigint | undefined {
  if (!text) return undefined;
  if (text === "0") return 0n;
  const [number, unit = "B"] = match(
    text,
    /^(\d+(?:\.\d+)?) ?(?:([KMGTP])(?:iB)?|B)$/i,
    "size",
    "a size such as 512MiB or 20GiB",
  );
  return BigInt(Math.round(Number(number) * 1024 ** "BKMGTP".indexOf(unit.toUpperCase())));
}

export function parseLabels(text: string): Record<string, string> {
  return Object.fromEntries(lines(text).map((line) => match(line, /^([^=]+)=(.*)$/, "label", "KEY=VALUE")));
}

/** Returns the enum value with a name such as "low-ports", or the unspecified value for an empty name. */
export function parseEnum<E>(values: E, name: string): E[keyof E] {
  return values[(name.toUpperCase().replaceAll("-", "_") || "UNSPECIFIED") as keyof E];
}

/** Returns the keys of the KEY=VALUE lines that are in before but not in after. */
export function removedKeys(before: string[], after: string): string[] {
  const key = (line: string) => line.split("=")[0];
  const kept = new Set(lines(after).map(key));
  return before.map(key).filter((k) => !kept.has(k));
}

/** Parses a duration such as "1m30s" or "7d". */
export function parseSeconds(text: string): number {
  match(text, /^(\d+(\.\d+)?(ms|[smhd]))+$/, "duration", "a number and a unit, such as 30s, 2m or 1h");
  return sum([...text.matchAll(/([\d.]+)([a-z]+)/g)], ([, amount, unit]) => Number(amount) * secondsPer[unit]);
}

/** Parses a duration in whole seconds. Empty input gives undefined. */
export const parseDuration = (text: string) => (text ? { seconds: BigInt(Math.ceil(parseSeconds(text))) } : undefined);

/** Parses a time in the browser's time zone, or in RFC 3339 format. */
export function parseTime(text: string): Date {
  const date = new Date(/^\d{4}-\d\d-\d\d[ T]\d\d:/.test(text) ? text.replace(" ", "T") : NaN);
  if (isNaN(date.getTime())) throw new Error(`Invalid time "${text}" (want YYYY-MM-DD HH:MM).`);
  return date;
}
