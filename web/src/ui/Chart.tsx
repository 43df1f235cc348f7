import { type PointerEvent, useId, useState } from "react";
import { exact, moment, tickLabel } from "./format.ts";
import { axisTop, type Point, rowTimes, timeTicks, valueAt } from "./series.ts";

export interface Line {
  name: string;
  /** Oldest first. */
  points: readonly Point[];
}

interface Properties {
  title: string;
  lines: readonly Line[];
  show: (value: number) => string;
  /** Top of the value axis; 0 scales to the highest sample. */
  most: number;
  /** Sample interval, used to detect gaps. */
  stepMs: number;
  fromMs: number;
  toMs: number;
}

const WIDTH = 300;
const HEIGHT = 72;
/** Number of missed samples after which the line has a gap. */
const GAP_STEPS = 3;
const ROWS_MAX = 13;
/** The longest range whose times are shown with seconds instead of a date. */
const EXACT_RANGE_MS = 3_600_000;

/** A time series chart with axes, a hover readout, and a table for screen readers. */
export function Chart({ title, lines, show, most, stepMs, fromMs, toMs }: Properties) {
  const [at, setAt] = useState<number>();
  const id = useId();
  const highest = most || axisTop(Math.max(...lines.flatMap(line => line.points.map(([, value]) => value))));
  const ticks = timeTicks(fromMs, toMs);
  const when = toMs - fromMs > EXACT_RANGE_MS ? moment : exact;
  const x = (time: number) => ((time - fromMs) / (toMs - fromMs)) * WIDTH;
  const y = (value: number) => HEIGHT - 1 - (Math.min(value, highest) / highest) * (HEIGHT - 2);
  const shownMs = at ?? toMs;
  const shown = (line: Line, time: number) => {
    const value = valueAt(line.points, time, GAP_STEPS * stepMs);
    return value === undefined ? "no data" : show(value);
  };
  const read = (event: PointerEvent<SVGSVGElement>) => {
    const box = event.currentTarget.getBoundingClientRect();
    setAt(fromMs + ((event.clientX - box.left) / box.width) * (toMs - fromMs));
  };
  return (
    <figure aria-labelledby={id}>
      <figcaption id={id} className="row">
        <b>{title}</b>
        <span className="soft small">
          {at !== undefined && `${when(shownMs)}`}
          {lines.map((line, index) => (
            <span key={line.name} className={index === 0 ? "legend" : "legend second"}>
              {line.name}: {shown(line, shownMs)}
            </span>
          ))}
        </span>
      </figcaption>
      <div className="axis-y small soft" aria-hidden="true">
        {[1, 0.5, 0].map(part => (
          <span key={part}>{show(part * highest)}</span>
        ))}
      </div>
      <svg
        className="history"
        viewBox={`0 0 ${WIDTH} ${HEIGHT}`}
        preserveAspectRatio="none"
        aria-hidden="true"
        onPointerMove={read}
        onPointerLeave={() => setAt(undefined)}
      >
        <path
          className="grid"
          d={`M0 ${HEIGHT / 2}H${WIDTH}${ticks.map(tick => `M${x(+tick)} 0V${HEIGHT}`).join("")}`}
        />
        {lines.map((line, index) => (
          <path key={line.name} className={index === 0 ? "first" : "second"} d={pathOf(line, x, y, stepMs)} />
        ))}
        {at !== undefined && <path className="now" d={`M${x(at)} 0V${HEIGHT}`} />}
      </svg>
      <div className="axis-x small soft" aria-hidden="true">
        {ticks.map(tick => (
          <span key={+tick} style={{ left: `${(100 * x(+tick)) / WIDTH}%` }}>
            {tickLabel(tick)}
          </span>
        ))}
      </div>
      <Samples title={title} lines={lines} when={when} shown={shown} />
    </figure>
  );
}

interface SamplesProperties extends Pick<Properties, "title" | "lines"> {
  when: (timeMs: number) => string;
  shown: (line: Line, timeMs: number) => string;
}

function Samples({ title, lines, when, shown }: SamplesProperties) {
  return (
    <div className="unseen">
      {" "}
      <table>
        <caption>{title}</caption>
        <thead>
          <tr>
            <th scope="col">Time</th>
            {lines.map(line => (
              <th scope="col" key={line.name}>
                {line.name}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rowTimes(lines[0]?.points ?? [], ROWS_MAX).map(time => (
            <tr key={time}>
              <th scope="row">{when(time)}</th>
              {lines.map(line => (
                <td key={line.name}>{shown(line, time)}</td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

function pathOf(
  line: Line,
  x: (time: number) => number,
  y: (value: number) => number,
  stepMs: number,
): string {
  let path = "";
  let last = Number.NEGATIVE_INFINITY;
  for (const [time, value] of line.points) {
    // The segment of length zero shows a sample without neighbours as a dot.
    path += `${time - last > GAP_STEPS * stepMs ? "M" : "L"}${x(time).toFixed(1)} ${y(value).toFixed(1)}h0`;
    last = time;
  }
  return path;
}
