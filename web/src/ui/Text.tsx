import { plain } from "./plain.ts";

/** Longer than any daemon message, so that no advice is cut off. */
const LENGTH_MAX = 4000;

/**
 * Shows untrusted text, isolated so that right-to-left characters cannot reorder the surrounding text.
 * Spans in backticks, which daemon messages use for commands and names, are shown as code. Nothing is parsed as HTML.
 */
export function Text({ children }: { children: string }) {
  // `split` puts the captured spans at the odd indexes.
  const parts = plain(children, LENGTH_MAX).split(/`([^`]+)`/);
  return (
    <bdi>
      {parts.map((part, at) =>
        // biome-ignore lint/suspicious/noArrayIndexKey: the spans have no identity other than their position
        at % 2 === 1 ? <code key={at}>{part}</code> : part,
      )}
    </bdi>
  );
}

/** Shows each distinct text on a line of its own, or `empty` if there is none. */
export function Lines({ lines, empty }: { lines: readonly string[]; empty?: string }) {
  if (lines.length === 0) return <span className="soft">{empty}</span>;
  return [...new Set(lines)].map(line => (
    <div key={line}>
      <Text>{line}</Text>
    </div>
  ));
}
