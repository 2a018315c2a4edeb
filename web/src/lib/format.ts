export type Amount = number | bigint;

const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

export function bytes(amount: Amount = 0): string {
  let value = Number(amount);
  let unit = 0;
  for (; value >= 1024 && unit < units.length - 1; unit++) value /= 1024;
  return `${Number(value.toFixed(value < 100 ? 1 : 0))} ${units[unit]}`;
}

/** Formats a size for a form field, without rounding. */
export function exactSize(amount?: bigint): string {
  if (amount === undefined) return "";
  let unit = 0;
  for (; amount && amount % 1024n === 0n && unit < units.length - 1; unit++) amount /= 1024n;
  return `${amount}${units[unit]}`;
}

export const count = (n: number, noun: string) => `${n.toLocaleString("en")} ${noun}${n === 1 ? "" : "s"}`;
export const compare = (a: string | Amount, b: string | Amount) => (a < b ? -1 : a > b ? 1 : 0);
export const sum = <T>(items: T[], amount: (item: T) => Amount | undefined) =>
  items.reduce((total, item) => total + Number(amount(item) ?? 0), 0);
export const pairs = (labels: Record<string, string>) =>
  Object.entries(labels)
    .map(([k, v]) => `${k}=${v}`)
    .sort();

/** Returns the name of an enum value in lower case, such as "in sync". */
export function enumName(values: Record<number, string>, value?: number): string {
  return ((value && values[value]) || "unknown").toLowerCase().replaceAll("_", " ");
}

/** Formats a time that is the given number of seconds in the past, or in the future if it is negative. */
export function relative(seconds: number): string {
  for (const [unit, length] of [
    ["d", 86400],
    ["h", 3600],
    ["min", 60],
  ] as const) {
    const n = Math.abs(seconds) / length;
    if (n >= 1) return seconds > 0 ? `${Math.floor(n)} ${unit} ago` : `in ${Math.round(n)} ${unit}`;
  }
  return "now";
}

/** Matches the characters that a terminal may act on, or that a reader cannot see. */
const invisible = /[^\P{Cc}\n]|\p{Cf}/gu;

/** Escapes the invisible characters in the syntax that JSON and the $'...' strings of a shell have in common. */
export const escapeInvisible = (text: string) =>
  text.replace(invisible, (found) =>
    found.replace(/./gs, (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`),
  );

/** Quotes a word for a shell. The result is safe to paste into a terminal. */
export function shellQuote(word: string): string {
  // A shell without $'...' strings, such as dash, would end the string at \'.
  const escaped = word.replaceAll("\\", "\\\\").replaceAll("'", "\\x27");
  if (word !== escapeInvisible(word)) return `$'${escapeInvisible(escaped)}'`;
  // Inside quotes, fish treats a backslash before a quote or another backslash as an escape.
  return /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replace(/'|\\(?=['\\]|$)/g, "'\\$&'")}'`;
}

export const secondsPer: Record<string, number> = { d: 86400, h: 3600, m: 60, s: 1, ms: 0.001 };

/** Formats a duration for a form field, without rounding. */
export function exactDuration(seconds?: Amount): string {
  if (!seconds) return "";
  const [unit, length] = Object.entries(secondsPer).find(([, length]) => Number(seconds) % length === 0) ?? ["s", 1];
  return `${Number(seconds) / length}${unit}`;
}

/** Formats a number of seconds with its largest unit, such as "3.2 s" or "5 h". */
export function duration(seconds: number): string {
  if (seconds < 120) return `${Number(Math.max(seconds, 0).toFixed(seconds < 10 ? 1 : 0))} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  return seconds < 172800 ? `${Math.floor(seconds / 3600)} h` : `${Math.floor(seconds / 86400)} d`;
}

export const cores = (n: Amount) => n.toLocaleString("en", { maximumFractionDigits: 1 });
