// Formatting of numbers, times and text.

import type { Dict } from "../api/types";

export const shortId = (id: string) => id.slice(0, 8);
export const count = (value: number) => value.toLocaleString("en");
export const plural = (value: number, noun: string) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
export const entries = <T>(map: Dict<T>) => Object.entries(map ?? {});
export const values = <T>(map: Dict<T>) => Object.values(map ?? {});
export const sum = <T>(items: T[], valueOf: (item: T) => number) =>
  items.reduce((total, item) => total + valueOf(item), 0);
const collator = new Intl.Collator("en", { numeric: true });
export const compare = (a: string, b: string) => collator.compare(a, b);
export const includes = (search: string, ...texts: (string | undefined)[]) =>
  texts.some((text) => text?.toLowerCase().includes(search.trim().toLowerCase()));

export function groupBy<T>(items: T[], keyOf: (item: T) => string): Map<string, T[]> {
  const groups = new Map<string, T[]>();
  for (const item of items) {
    const group = groups.get(keyOf(item));
    if (group) group.push(item);
    else groups.set(keyOf(item), [item]);
  }
  return groups;
}

function scaled(value: number, step: number, units: string[]): string {
  let unit = 0;
  for (; value >= step && unit < units.length - 1; unit++) value /= step;
  return `${Number(value.toFixed(value < 100 ? 1 : 0))} ${units[unit] ?? ""}`;
}

export const bytes = (value: number) => scaled(value, 1024, ["B", "KiB", "MiB", "GiB", "TiB", "PiB"]);
export const mebibytes = (value: number) => scaled(value, 1024, ["MiB", "GiB", "TiB", "PiB"]);
export const megahertz = (value: number) => scaled(value, 1000, ["MHz", "GHz", "THz"]);

/** Milliseconds since 1970 of an API time, which is nanoseconds or RFC 3339; 0 if it is not set. */
export function epochMillis(time: number | string | null | undefined): number {
  return Math.max(0, (typeof time === "string" ? Date.parse(time) : (time ?? 0) / 1e6) || 0);
}

export function duration(seconds: number): string {
  if (seconds < 60) return `${Math.floor(seconds)} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  return seconds < 172_800 ? `${Math.floor(seconds / 3600)} h` : `${Math.floor(seconds / 86_400)} days`;
}

export function relative(time: number, now: number): string {
  const seconds = (now - time) / 1000;
  if (Math.abs(seconds) < 5) return "just now";
  return seconds > 0 ? `${duration(seconds)} ago` : `in ${duration(-seconds)}`;
}

/** Replaces control characters, and those that reverse the direction of text, with visible symbols. */
export function printable(text: string): string {
  // eslint-disable-next-line no-control-regex -- Control characters are what this looks for.
  return text.replace(/[\0-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]/g, (character) =>
    character < " " ? String.fromCharCode(0x2400 + character.charCodeAt(0)) : "\ufffd",
  );
}

/** The URL if it is an absolute http(s) one. */
export function httpUrl(text: string | undefined): string | undefined {
  try {
    const { protocol, href } = new URL(text ?? "");
    return protocol === "http:" || protocol === "https:" ? href : undefined;
  } catch {
    return undefined;
  }
}

export const hostPort = (host: string, port: number) => `${host.includes(":") ? `[${host}]` : host}:${port}`;

/** Quotes an argument for a shell, if it needs quoting. */
export const shellQuote = (word: string) =>
  /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;

export function decodeBase64(text: string): Uint8Array {
  const binary = atob(text);
  const data = new Uint8Array(binary.length);
  for (let index = 0; index < binary.length; index++) data[index] = binary.charCodeAt(index);
  return data;
}

export const encodeBase64 = (data: Uint8Array) => btoa(Array.from(data, (byte) => String.fromCharCode(byte)).join(""));

/** The text of a file in UTF-8, or in UTF-16 with a byte order mark; undefined for anything else. */
export function decodeText(data: Uint8Array, isComplete = true): string | undefined {
  const byteOrderMark = ((data[0] ?? 0) << 8) | (data[1] ?? 0);
  const encoding = byteOrderMark === 0xfffe ? "utf-16le" : byteOrderMark === 0xfeff ? "utf-16be" : "utf-8";
  try {
    const text = new TextDecoder(encoding, { fatal: true }).decode(data, { stream: !isComplete });
    return text.includes("\0") ? undefined : text.replaceAll("\r\n", "\n");
  } catch {
    return undefined;
  }
}
