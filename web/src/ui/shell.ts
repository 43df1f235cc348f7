/** Quotes the words of a command for a POSIX shell. */
export function quoted(words: readonly string[]): string {
  return words
    .map(word => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`))
    .join(" ");
}

/** An option with its value, or nothing if the value is empty. */
export const option = (name: string, value: string): string[] => (value ? [name, value] : []);

/** Splits a line into words as a POSIX shell does, without expansions. Returns `undefined` for an open quote. */
export function unquoted(line: string): string[] | undefined {
  const word = /(?:[^\s'"\\]|\\.|'[^']*'|"(?:[^"\\]|\\.)*")+/gs;
  if (line.replace(word, "").trim()) return undefined;
  return (line.match(word) ?? []).map(found =>
    found.replace(
      /\\(.)|'([^']*)'|"((?:[^"\\]|\\.)*)"/gs,
      (_, escaped, single, double) => escaped ?? single ?? double.replace(/\\(["\\$`])/g, "$1"),
    ),
  );
}
