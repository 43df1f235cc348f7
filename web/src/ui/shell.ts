/** Quotes the words of a command for a POSIX shell. */
export function quoted(words: readonly string[]): string {
  return words
    .map(word => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`))
    .join(" ");
}

/** An option with its value, or nothing if the value is empty. */
export const option = (name: string, value: string): string[] => (value ? [name, value] : []);
