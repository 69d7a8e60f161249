// Numbers, sizes, times and untrusted text as the console displays them.

type Amount = number | null | undefined;
export const MISSING = "–";

/** With thousands separators. A string is a 64-bit integer, and keeps every digit. */
export function count(value: Amount | string | bigint): string {
  if (value == null) return MISSING;
  return (typeof value === "number" ? Math.round(value) : BigInt(value)).toLocaleString("en-US");
}

export const plural = (value: number | string | bigint, noun: string) =>
  `${count(value)} ${noun}${String(value) === "1" ? "" : "s"}`;

const short = (value: number) => String(Number(value.toFixed(value < 1 ? 2 : value < 100 ? 1 : 0)));

function scaled(value: number, base: number, units: string[]): string {
  let unit = 0;
  for (; value >= base && unit < units.length - 1; unit++) value /= base;
  return short(value) + units[unit];
}

export const compact = (value: Amount) =>
  value == null ? MISSING : scaled(value, 1000, ["", "k", "M", "G", "T"]);
export const bytes = (value: Amount) =>
  value == null
    ? MISSING
    : scaled(Math.round(value), 1024, [" B", " KiB", " MiB", " GiB", " TiB", " PiB"]);
export const byteRate = (value: Amount) => (value == null ? MISSING : `${bytes(value)}/s`);
export const rate = (value: Amount) => (value == null ? MISSING : `${compact(value)}/s`);
export const percent = (share: number) => `${Math.round(100 * share)}%`;

export function millis(ms: Amount): string {
  if (ms == null) return MISSING;
  if (ms > 0 && ms < 1) return `${Math.round(ms * 1000)} µs`;
  return ms < 1000 ? `${short(ms)} ms` : ms < 60_000 ? `${short(ms / 1000)} s` : seconds(ms / 1000);
}

/** A duration in its two largest units. */
export function seconds(value: Amount): string {
  if (value == null) return MISSING;
  const total = Math.round(Math.max(0, value));
  const parts = [
    [Math.floor(total / 86_400), "d"],
    [Math.floor(total / 3600) % 24, "h"],
    [Math.floor(total / 60) % 60, "min"],
    [total % 60, "s"],
  ];
  const first = parts.findIndex(([amount]) => amount);
  const shown = parts.slice(first, first + 2).filter(([amount]) => amount);
  return first < 0 ? "0 s" : shown.map((part) => part.join(" ")).join(" ");
}

export const zone = new Intl.DateTimeFormat("en-US", { timeZoneName: "short" })
  .formatToParts()
  .find((part) => part.type === "timeZoneName")!.value;

/** Local time as `2026-01-31 14:05:09.120`. A timestamp that is no date is shown as it is. */
export function dateTime(ms: number | string): string {
  const date = new Date(Number(ms) - new Date(Number(ms)).getTimezoneOffset() * 60_000);
  if (Number(ms) < 0 || !(date.getUTCFullYear() < 10_000))
    return String(ms) === "-1" ? "none" : String(ms);
  return date.toISOString().slice(0, 23).replace("T", " ");
}

export const clock = (ms: number) => dateTime(ms).slice(11, 19);

/** The time of day, with the date unless it is today's. */
export function recent(ms: number | string): string {
  const [text, today] = [dateTime(ms), dateTime(Date.now()).slice(0, 11)];
  return text.startsWith(today) ? text.slice(11) : text;
}

/** Makes control, direction and zero-width characters visible. */
export function visible(text: string, keepsLines = false): string {
  return text.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, (character) => {
    const code = character.codePointAt(0)!;
    if (keepsLines && (code === 9 || code === 10)) return character;
    return code < 32
      ? String.fromCharCode(0x2400 + code)
      : `‹U+${code.toString(16).toUpperCase().padStart(4, "0")}›`;
  });
}

/** Adds a capital and a period. An identifier such as `offset_commit` keeps its case. */
export const sentence = (text: string) =>
  visible(
    text.replace(/^[a-z](?![a-z]*[_.]\w)/, (first) => first.toUpperCase()) +
      (/[.\]]$/.test(text) ? "" : "."),
  );

/** Quotes a word for a POSIX shell. */
export const quote = (word: string | number) =>
  /^[\w@%+=:,./-]+$/.test(String(word))
    ? String(word)
    : `'${String(word).replaceAll("'", "'\\''")}'`;

/** Parses lines of `NAME=VALUE`. */
export function pairs(text: string): [string, string][] {
  const lines = text.split("\n").filter((line) => line.trim());
  return lines.map((line) => {
    const [name, ...value] = line.split("=");
    return [name.trim(), value.join("=")];
  });
}
