import { useState } from "react";
import { type Fault, sentence } from "../api/errors.ts";
import { capitalized, count } from "../ui/format.ts";
import { Glyph, type Tone } from "../ui/State.tsx";
import { Text } from "../ui/Text.tsx";
import { FaultText } from "./FaultText.tsx";
import type { DryRun } from "./useDryRun.ts";

/** Number of lines that are shown at first, so that a bulk action's buttons stay within reach. */
const SHOWN_MAX = 12;

const TONES: Readonly<Record<string, Tone>> = { deleted: "bad", warning: "warn", kept: "ok" };

/** Shows what the pool would refuse and do. `fault` is the error of the real call, which is not repeated. */
export function Consequences({ dryRun, fault }: { dryRun: DryRun; fault: Fault | undefined }) {
  const [limit, setLimit] = useState(SHOWN_MAX);
  const refusals = dryRun.refusals.filter(refusal => !fault?.message.includes(refusal.message));
  const lines = dryRun.consequences.map(({ object, effect, text }) => ({
    tone: TONES[effect] ?? "move",
    text: sentence(capitalized(`${object.replace(/^vm /, "VM ")} ${text}`)),
  }));
  const hidden = Math.max(0, refusals.length - limit) + Math.max(0, lines.length - limit);
  return (
    <div className="consequences" aria-live="polite" aria-busy={dryRun.isPending}>
      {[...refusals.slice(0, limit).entries()].map(([at, refusal]) => (
        <FaultText key={at} fault={refusal} />
      ))}
      {lines.length > 0 && (
        <ul className="list" aria-label="Consequences">
          {[...lines.slice(0, limit).entries()].map(([at, { tone, text }]) => (
            <li key={at}>
              <Glyph tone={tone} /> <Text>{text}</Text>
            </li>
          ))}
        </ul>
      )}
      {hidden > 0 && (
        <button type="button" className="link" onClick={() => setLimit(Number.POSITIVE_INFINITY)}>
          Show {count(hidden, "more line")}
        </button>
      )}
      {dryRun.failure && (
        <p className="soft">
          <Text>{`The consequences can't be listed. ${dryRun.failure}`}</Text>
        </p>
      )}
    </div>
  );
}
