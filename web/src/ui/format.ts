/** Formats and parses sizes, rates and times. */

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"] as const;
const MINUTE = 60_000;
const HOUR = 60 * MINUTE;
const DAY = 24 * HOUR;

/** Formats a size as `1.1 GiB` or `195 MiB`, with one decimal only below 10. */
export function bytes(value: number | bigint): string {
  let size = Number(value);
  let unit = 0;
  // 1023.6 would be shown as 1024.
  while (size >= 1023.5 && unit < UNITS.length - 1) {
    size /= 1024;
    unit += 1;
  }
  const digits = unit === 0 || size >= 9.95 ? 0 : 1;
  return `${trimmed(size, digits)} ${UNITS[unit]}`;
}

export const rate = (value: number | bigint): string => `${bytes(value)}/s`;

/** Formats a size that is a setting, such as `10.4 GiB`, so that entering the text again gives the same size. */
export function exactBytes(value: bigint): string {
  const size = Number(value);
  for (const unit of [4, 3, 2]) {
    const text = `${Number((size / 1024 ** unit).toFixed(2))} ${UNITS[unit]}`;
    if (size >= 1024 ** unit && parseBytes(text) === value) return text;
  }
  return `${size / 1024} KiB`;
}

export const exactRate = (value: bigint): string => `${exactBytes(value)}/s`;

function trimmed(value: number, digits: number): string {
  return value.toFixed(digits).replace(/\.0$/, "");
}

/** Formats a permille value as a percentage. */
export const percent = (permille: number): string => `${Math.round(permille / 10)} %`;

/** `38 ms`, `8 s`, `6 min`, `3 h`, `2 days`. */
export function duration(ms: number | bigint): string {
  const time = Math.max(0, Number(ms));
  if (time < 9.95) return `${trimmed(time, 1)} ms`;
  if (time < 999.5) return `${Math.round(time)} ms`;
  if (time < 9_950) return `${trimmed(time / 1000, 1)} s`;
  if (time < 90_000) return `${Math.round(time / 1000)} s`;
  if (time < 90 * MINUTE) return `${Math.round(time / MINUTE)} min`;
  if (time < 2 * DAY) return `${Math.round(time / HOUR)} h`;
  return `${Math.round(time / DAY)} days`;
}

const CLOCK = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit" });
const SECONDS = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit", second: "2-digit" });
const DATE = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });
const YEAR = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", year: "numeric" });

/** Formats a time as `14:02`, with the date unless it is today. */
export function moment(ms: number | bigint, now: number = Date.now()): string {
  const time = new Date(Number(ms));
  const today = new Date(now);
  if (time.toDateString() === today.toDateString()) return CLOCK.format(time);
  const date = time.getFullYear() === today.getFullYear() ? DATE : YEAR;
  return `${date.format(time)}, ${CLOCK.format(time)}`;
}

/** Labels a tick of a time axis: midnight with its date, and any other time as `14:00`. */
export const tickLabel = (time: Date): string =>
  (time.getHours() + time.getMinutes() === 0 ? DATE : CLOCK).format(time);

export const exact = (ms: number | bigint): string => SECONDS.format(new Date(Number(ms)));

/** `1 VM`, `3 VMs`, `1,204 VMs`. */
export function count(number: number, one: string, many: string = `${one}s`): string {
  return `${number.toLocaleString("en")} ${number === 1 ? one : many}`;
}

/** Formats names as `h1, h2 and h3`, and truncates a long list. */
export function list(names: readonly string[], most = 6): string {
  const left = names.length - most;
  const shown = left > 1 ? [...names.slice(0, most), `${left} more`] : [...names];
  const last = shown.pop();
  if (last === undefined) return "";
  return shown.length === 0 ? last : `${shown.join(", ")} and ${last}`;
}

/** Splits a list that is separated with spaces or commas. */
export const words = (text: string): string[] => text.split(/[\s,]+/).filter(Boolean);

/** Splits a list with one item per line. */
export const lines = (text: string): string[] =>
  text
    .split("\n")
    .map(line => line.trim())
    .filter(Boolean);

export const capitalized = (text: string): string => text.charAt(0).toUpperCase() + text.slice(1);

const BINARY: Record<string, number> = { "": 1024 ** 3, m: 1024 ** 2, g: 1024 ** 3, t: 1024 ** 4 };

/** Parses `4`, `4 GiB`, `512M` or `1.5T`; a bare number is GiB. Returns `undefined` for invalid input. */
export function parseBytes(text: string): bigint | undefined {
  // A comma before three digits may separate thousands or decimals, so it is refused.
  const found = /^\s*(\d+(?:\.\d+|,\d{1,2})?)\s*([mgt]?)(?:i?b)?\s*$/i.exec(text);
  if (!found) return undefined;
  const size = Number((found[1] ?? "").replace(",", ".")) * (BINARY[(found[2] ?? "").toLowerCase()] ?? 0);
  // Round up to whole MiB, as the daemon does.
  const mib = Math.ceil(size / 1024 ** 2);
  return mib > 0 && Number.isSafeInteger(mib * 1024 ** 2) ? BigInt(mib) * 1024n ** 2n : undefined;
}

/** Parses `100 MiB/s`, with or without `/s`. Rejects units that could mean bits, such as `100Mb`. */
export function parseRate(text: string): bigint | undefined {
  const size = text.trim().replace(/\/s$/, "");
  return /[MGT](i?B)?$/i.test(size) && !/[^i]b$/.test(size) ? parseBytes(size) : undefined;
}

const SPANS = [
  ["w", 7 * DAY],
  ["d", DAY],
  ["h", HOUR],
  ["m", MINUTE],
  ["s", 1000],
] as const;

/** Formats a duration for input, such as `7d` or `36h`, in the largest unit up to days that is exact. */
export function span(ms: number | bigint): string {
  const time = Number(ms);
  for (const [unit, length] of SPANS.slice(1)) if (time % length === 0) return `${time / length}${unit}`;
  return `${Math.round(time / 1000)}s`;
}

/** Parses `7d`, `2 weeks` or `90 min` into milliseconds. Returns `undefined` for invalid input. */
export function parseSpan(text: string): number | undefined {
  const found = /^\s*(\d{1,6})\s*(w|weeks?|d|days?|h|hours?|m|min|minutes?|s|seconds?)\s*$/.exec(text);
  const letter = found?.[2]?.charAt(0);
  const length = SPANS.find(([unit]) => unit === letter)?.[1];
  return found && length ? Number(found[1]) * length : undefined;
}
