import type { ReactNode } from "react";
import { Glyph, type Tone } from "../../ui/State.tsx";
import { Text } from "../../ui/Text.tsx";

interface Properties {
  name: string;
  summary: string;
  /** Short facts; those that are `false` or empty are omitted. */
  details: readonly (string | false)[];
  problems?: ReactNode;
  /** The buttons. */
  children: ReactNode;
}

/** A list item for a target, plan or backup. */
export function Entry({ name, summary, details, problems, children }: Properties) {
  return (
    <li className="entry">
      <div>
        <b>
          <Text>{name}</Text>
        </b>{" "}
        <span className="soft">
          <Text>{summary}</Text>
        </span>
        <div className="small soft">
          <Text>{details.filter(Boolean).join(" · ")}</Text>
        </div>
        {problems}
      </div>
      <div className="acts">{children}</div>
    </li>
  );
}

/** Shows a problem, or nothing if the text is empty. */
export function Problem({ tone, text }: { tone: Tone; text: string }) {
  if (!text) return null;
  return (
    <div className="problem">
      <Glyph tone={tone} /> <Text>{text}</Text>
    </div>
  );
}
