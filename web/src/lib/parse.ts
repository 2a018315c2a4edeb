// These functions parse form input in the syntax of the CLI. They throw errors that are shown in the form.

import { secondsPer } from "@/lib/format";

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

/** Returns the numbers in a range such as "10-12". */
function expandRange(text: string): number[] {
  const [first, last = first] = match(text, /^(\d{1,5})(?:-(\d{1,5}))?$/, "range", "FIRST[-LAST]");
  if (Number(last) < Number(first)) throw new Error(`Invalid range "${text}" (want ascending numbers).`);
  return Array.from({ length: Number(last) - Number(first) + 1 }, (_, i) => Number(first) + i);
}

export function parsePublishedPorts(text: string) {
  return lines(text).flatMap((line) => {
    const [ipv6, ipv4, host, guest, protocol, preserve] = match(
      line,
      /^(?:\[(.+)\]:|([\d.]+):)?([\d-]+):([\d-]+)(?:\/(tcp|udp))?(,preserve-client-ip)?$/,
      "port",
      "[IP:]HOST_PORT:PORT[/udp][,preserve-client-ip]",
    );
    const [from, to] = [expandRange(host), expandRange(guest)];
    if (from.length !== to.length) throw new Error(`Invalid port "${line}" (want two ranges of the same length).`);
    const options = { address: ipv6 || ipv4 || "", udp: protocol === "udp", preserveClientIp: Boolean(preserve) };
    return from.map((clusterPort, i) => ({ clusterPort, guestPort: to[i], ...options }));
  });
}

/** Parses the options of --network, except for ip= and mac=. */
export function parseNicOptions(text: string) {
  const options = commaList(text).map((option) =>
    match(
      option,
      /^(?:(alias|allow-ip|allow-mac|trunk)=(.+)|no-anti-spoofing)$/,
      "option",
      "alias=NAME, allow-ip=IP, allow-mac=MAC, trunk=VLAN or no-anti-spoofing",
    ),
  );
  const values = (name: string) => options.filter(([key]) => key === name).map(([, value]) => value);
  return {
    aliases: values("alias"),
    allowedIps: values("allow-ip"),
    allowedMacs: values("allow-mac"),
    trunkVlans: values("trunk").flatMap(expandRange),
    noAntiSpoofing: commaList(text).includes("no-anti-spoofing"),
  };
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

/** Parses a duration such as "30s" or "7d". Empty input gives undefined. */
export function parseDuration(text: string) {
  if (!text) return undefined;
  const [amount, unit] = match(text, /^(\d+)([smhd])$/, "duration", "a number and a unit, such as 30s, 2m or 1h");
  return { seconds: BigInt(amount) * secondsPer[unit] };
}

/** Parses a time in the browser's time zone, or in RFC 3339 format. */
export function parseTime(text: string): Date {
  const date = new Date(/^\d{4}-\d\d-\d\d[ T]\d\d:/.test(text) ? text.replace(" ", "T") : NaN);
  if (isNaN(date.getTime())) throw new Error(`Invalid time "${text}" (want YYYY-MM-DD HH:MM).`);
  return date;
}
