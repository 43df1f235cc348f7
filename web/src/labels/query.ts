import { type Labels, pairsOf, parseSelector, selectorError } from "./selector.ts";

/** The content of a search field. */
export interface Query {
  /** Explains an invalid selector, which is searched for as plain text; empty otherwise. */
  error: string;
  /** Whether `text` or the labels contain every word, and the labels match every selector. */
  matches: (text: string, labels: Labels) => boolean;
}

const isSelector = (token: string): boolean => /[=!,]|in\s*\(/.test(token);

/** Parses words and selectors that are separated with spaces, such as `10.20. env=prod`. */
export function parseQuery(query: string): Query {
  const compact = query.replace(/\s*(!=|=|,)\s*/g, "$1").replace(/!\s+/g, "!");
  const tokens = compact.match(/(?:\s+(?:in|notin)\s*\([^)]*|\S)+/g) ?? [];
  const terms = tokens.filter(isSelector).join();
  const selector = parseSelector(terms);
  const words = (selector ? tokens.filter(token => !isSelector(token)) : [query.trim()]).map(word =>
    word.toLowerCase(),
  );
  return {
    error: selectorError(terms),
    matches: (text, labels) => {
      if (selector && !selector(labels)) return false;
      const all = `${text} ${pairsOf(labels).join(" ")}`.toLowerCase();
      return words.every(word => all.includes(word));
    },
  };
}
