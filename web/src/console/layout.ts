import layouts from "./layouts.json";

/** A keyboard layout. Each level lists the characters of the keys in `CODES`, with a space for none. */
export type Layout = typeof layouts.us;
/** The layouts by name. `poolctl` embeds the same file. */
export const LAYOUTS: Record<string, Layout> = layouts;

/** Keys that are held down together, named as in `KeyboardEvent.code`. */
export type Combination = readonly string[];

const row = (prefix: string, keys: string) => [...keys].map(key => prefix + key);
const CODES = [
  ...["Backquote", ...row("Digit", "1234567890"), "Minus", "Equal"],
  ...[...row("Key", "QWERTYUIOP"), "BracketLeft", "BracketRight"],
  ...[...row("Key", "ASDFGHJKL"), "Semicolon", "Quote", "Backslash"],
  ...["IntlBackslash", ...row("Key", "ZXCVBNM"), "Comma", "Period", "Slash"],
];
const BLANKS: Record<string, string> = { " ": "Space", "\n": "Enter", "\t": "Tab" };
const LEVELS = [
  ["plain", []],
  ["shift", ["ShiftLeft"]],
  ["altgr", ["AltRight"]],
] as const;

function keysOf(character: string, layout: Layout): Combination | undefined {
  const blank = BLANKS[character];
  if (blank) return [blank];
  for (const [level, modifiers] of LEVELS) {
    const code = CODES[layout[level].indexOf(character)];
    if (code) return [...modifiers, code];
  }
  return undefined;
}

/** Returns the combinations that type a text in a guest, or the first character that the layout lacks. */
export function translate(text: string, name: string, os: string): Combination[] | string {
  const layout = LAYOUTS[name] ?? layouts.us;
  const dead = os === "windows" ? layout.deadOnWindows : layout.dead;
  const all: Combination[] = [];
  for (const character of text) {
    const keys = keysOf(character, layout);
    if (!keys) return character;
    all.push(keys);
    // A dead key yields its character only when a space follows.
    if (dead.includes(character)) all.push(["Space"]);
  }
  return all;
}
