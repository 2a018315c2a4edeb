// These functions parse form input in the syntax of the CLI. They throw errors that are shown in the form.

export const lines = (text: string) =>
  text
    .split("\n")
    .map((line) => line.trim())
    .filter(Boolean);
export const commaList = (text: string) => lines(text.replaceAll(",", "\n"));

export function match(text: string, pattern: RegExp, noun: string, want: string): string[] {
  const groups = pattern.exec(text);
  if (!groups) throw new Error(`Invalid ${noun} "${text}" (want ${want}).`);
  return groups.slice(1);
}

/** Parses a size such as "1.5GiB". Empty input gives undefined. */
export function parseSize(text: string): bigint | undefined {
  if (!text) return undefined;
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

export function parsePublishedPorts(text: string) {
  return lines(text).map((line) => {
    const [host, guest, udp] = match(line, /^(\d{1,5}):(\d{1,5})(\/udp)?$/, "port", "HOST_PORT:PORT[/udp]");
    return { clusterPort: Number(host), guestPort: Number(guest), udp: Boolean(udp) };
  });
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
