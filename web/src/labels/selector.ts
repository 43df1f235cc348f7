import { LABELS_MAX, WORD_BYTES_MAX } from "../api/gen/limits.ts";

/** Labels and selectors, with the grammar of `common/types/src/labels`. */

export type Labels = Readonly<Record<string, string>>;

const WORD = new RegExp(`^[a-z\\d]([\\w.-]{0,${WORD_BYTES_MAX - 2}}[a-z\\d])?$`, "i");

export const isKey = (key: string): boolean => key.split("/").every((part, at) => at < 2 && WORD.test(part));
const isValue = (value: string): boolean => value === "" || WORD.test(value);

type Selector = (labels: Labels) => boolean;

function parseTerm(text: string): Selector | undefined {
  const [, not, key = "", operator, value, setOperator, set] =
    /^(!?)\s*([\w./-]+)(?:\s*(!=|==?)(.*)|\s+(in|notin)\s*\((\s*\S.*)\))?$/.exec(text.trim()) ?? [];
  const values = (value ?? set)?.split(",").map(each => each.trim());
  if (!isKey(key) || (values && (not || values.length > LABELS_MAX || !values.every(isValue))))
    return undefined;
  const isNegated = not === "!" || operator === "!=" || setOperator === "notin";
  return labels =>
    (Object.hasOwn(labels, key) && (!values || values.includes(labels[key] ?? ""))) !== isNegated;
}

/** Parses a selector such as `env=prod,tier in (web,db),!legacy`. Returns `undefined` for invalid input. */
export function parseSelector(text: string): Selector | undefined {
  // Commas in parentheses separate values, not terms.
  const terms = text ? text.split(/,(?![^(]*\))/).map(parseTerm) : [];
  if (terms.length > LABELS_MAX || terms.includes(undefined)) return undefined;
  return labels => terms.every(term => term?.(labels));
}

/** Returns a validation error for a selector, or "". */
export const selectorError = (text: string): string =>
  parseSelector(text)
    ? ""
    : "Write a selector as KEY=VALUE, KEY!=VALUE, KEY, !KEY or KEY in (A,B), separated by commas";

/** Splits KEY=VALUE pairs that are separated with spaces or commas. */
const splitPairs = (text: string): string[][] => (text.match(/[^\s,]+/g) ?? []).map(pair => pair.split("="));

/** Parses pairs that `pairsError` has accepted. */
export const parsePairs = (text: string): Labels =>
  Object.fromEntries(splitPairs(text).map(([key, value = ""]) => [key, value]));

/** Returns a validation error for KEY=VALUE pairs and bare keys, or "". */
export function pairsError(text: string): string {
  const keys = new Set<string>();
  for (const pair of splitPairs(text)) {
    const [key = "", value = ""] = pair;
    if (pair.length > 2 || !isKey(key) || !isValue(value))
      return `“${pair.join("=")}” is not a label: write KEY or KEY=VALUE, each with up to ${WORD_BYTES_MAX} letters and digits, and “-”, “_” or “.” between them`;
    if (keys.has(key)) return `The label “${key}” is given twice: keep one value`;
    keys.add(key);
  }
  return keys.size > LABELS_MAX ? `Enter at most ${LABELS_MAX} labels` : "";
}

/** Formats labels as sorted KEY=VALUE pairs. */
export const pairsOf = (labels: Labels): string[] =>
  Object.entries(labels)
    .map(([key, value]) => `${key}=${value}`)
    .sort();

/** Shortens a pair with an empty value to its key. Commands and selectors need the whole pair. */
export const tagOf = (pair: string): string => pair.replace(/=$/, "");

/** Formats labels as they are shown and entered. */
export const tagsOf = (labels: Labels): string[] => pairsOf(labels).map(tagOf);
