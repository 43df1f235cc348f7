import type { ReactNode } from "react";

/** Severity of a state: healthy, intentionally off, paused, in progress, degraded, or down. */
export type Tone = "ok" | "off" | "pause" | "move" | "warn" | "bad";

const SHAPES: Record<Tone, ReactNode> = {
  ok: <circle cx="8" cy="8" r="5" fill="var(--ok)" />,
  off: <rect x="4" y="4" width="8" height="8" fill="var(--edge)" />,
  pause: <path d="M5.5 3v10m5-10v10" stroke="var(--soft)" strokeWidth="2.5" />,
  move: <path d="M1 8h11M8.5 3.5 13 8l-4.5 4.5" fill="none" stroke="var(--move)" strokeWidth="2.2" />,
  warn: (
    <>
      <path d="M8 1.5 15 14H1z" fill="var(--warn)" />
      <path d="M8 6v4M8 11.4v1.2" stroke="var(--sheet)" strokeWidth="1.6" />
    </>
  ),
  bad: (
    <>
      <rect x="1.5" y="1.5" width="13" height="13" rx="2" fill="var(--bad)" />
      <path d="m5 5 6 6m0-6-6 6" stroke="var(--sheet)" strokeWidth="1.8" />
    </>
  ),
};

export function Glyph({ tone }: { tone: Tone }) {
  return (
    <svg className="glyph" viewBox="0 0 16 16" aria-hidden="true">
      {SHAPES[tone]}
    </svg>
  );
}

/** Shows a state by shape, colour and text, so that it does not depend on colour alone. */
export function State({ tone, children }: { tone: Tone; children: ReactNode }) {
  return (
    <span className="state">
      <Glyph tone={tone} />
      {children}
    </span>
  );
}

export function Bar({ permille, moves, label }: { permille: number; moves?: boolean; label?: string }) {
  const width = Math.min(1000, Math.max(0, permille)) / 10;
  const role = label
    ? { role: "img", "aria-label": `${label}: ${Math.round(width)} %` }
    : { "aria-hidden": true };
  return (
    <div className={moves ? "bar go" : "bar"} {...role}>
      <i style={{ width: `${width}%` }} />
    </div>
  );
}

const BUSY_PERMILLE = 800;

/** Highlights its text and bar if the CPU load is high. */
export const CpuLoad = ({ permille, children }: { permille: number; children: ReactNode }) => (
  <div className={permille >= BUSY_PERMILLE ? "busy" : undefined}>{children}</div>
);
