import { FaultText } from "../../actions/FaultText.tsx";
import { client } from "../../api/client.ts";
import { type Figures, type FiguresPoint, FiguresService } from "../../api/gen/pool/v1/figures_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { now, useLive } from "../../live/index.ts";
import { Chart, type Line } from "../../ui/Chart.tsx";
import { bytes, capitalized, duration, list, percent, rate } from "../../ui/format.ts";
import { useQueryParams } from "../../ui/useQueryParams.ts";

const HOUR_MS = 3_600_000;
const RANGES = [
  { key: "", name: "hour", ms: HOUR_MS },
  { key: "6h", name: "6 hours", ms: 6 * HOUR_MS },
  { key: "1d", name: "day", ms: 24 * HOUR_MS },
  { key: "7d", name: "week", ms: 7 * 24 * HOUR_MS },
] as const;
/** Number of reloads in the time that a chart covers: one every 15 s for an hour. */
const ROUNDS = 240;

interface Metric {
  title: string;
  lines: readonly { name: string; value: (figures: Figures) => number }[];
  show: (value: number) => string;
  most: (memoryBytes: number) => number;
}

const COMMON_METRICS: readonly Metric[] = [
  {
    title: "CPU",
    lines: [{ name: "busy", value: each => each.cpuPermille }],
    show: percent,
    most: () => 1000,
  },
  {
    title: "Memory",
    lines: [{ name: "in use", value: each => Number(each.memoryBytes) }],
    show: bytes,
    most: memory => memory,
  },
];

const HOST_METRICS: readonly Metric[] = [
  ...COMMON_METRICS,
  {
    title: "Disks",
    lines: [
      { name: "read", value: each => Number(each.deviceReadBytesPerS) },
      { name: "written", value: each => Number(each.deviceWrittenBytesPerS) },
    ],
    show: rate,
    most: () => 0,
  },
  {
    title: "Network",
    lines: [
      { name: "received", value: each => Number(each.linkReceivedBytesPerS) },
      { name: "sent", value: each => Number(each.linkSentBytesPerS) },
    ],
    show: rate,
    most: () => 0,
  },
  {
    title: "Latency",
    lines: [
      { name: "slowest disk", value: each => Number(each.deviceLatencyUs) / 1000 },
      { name: "Raft log sync", value: each => Number(each.raftSyncUs) / 1000 },
    ],
    show: duration,
    most: () => 0,
  },
  {
    title: "Raft lag",
    lines: [{ name: "entries", value: each => Number(each.raftLagEntries) }],
    show: entries => entries.toFixed(0),
    most: () => 0,
  },
];

const VM_METRICS: readonly Metric[] = [
  ...COMMON_METRICS,
  {
    title: "Disks",
    lines: [
      { name: "read", value: each => Number(each.diskReadBytesPerS) },
      { name: "written", value: each => Number(each.diskWrittenBytesPerS) },
    ],
    show: rate,
    most: () => 0,
  },
  {
    title: "Network",
    lines: [
      { name: "received", value: each => Number(each.receivedBytesPerS) },
      { name: "sent", value: each => Number(each.sentBytesPerS) },
    ],
    show: rate,
    most: () => 0,
  },
];

interface Properties {
  object: string;
  memoryBytes: number;
}

/** Charts of a VM's or host's metrics. The URL holds the time range. */
export function History(properties: Properties) {
  const [search, set] = useQueryParams();
  const range = RANGES.find(each => each.key === search.get("range")) ?? RANGES[0];
  return (
    <section>
      <div className="entry">
        <h2>Last {range.name}</h2>
        <fieldset className="ranges" aria-label="Time range">
          {RANGES.map(each => (
            <button
              key={each.key}
              type="button"
              aria-pressed={each === range}
              onClick={() => set("range", each.key)}
            >
              {capitalized(each.name)}
            </button>
          ))}
        </fieldset>
      </div>
      <Charts key={properties.object} {...properties} rangeMs={range.ms} />
    </section>
  );
}

function Charts({ object, memoryBytes, rangeMs }: Properties & { rangeMs: number }) {
  // Use the stream as a clock: it delivers metrics every 5 s.
  const round = useLive(pool => pool.figures && Math.floor(Date.now() / (rangeMs / ROUNDS)));
  const answer = useQuery(
    async signal => {
      const toMs = Math.round(Date.now() + now().clockAheadMs);
      const fromMs = toMs - rangeMs;
      const sinceMs = rangeMs === HOUR_MS ? 0n : BigInt(fromMs);
      return { ...(await client(FiguresService).history({ object, sinceMs }, { signal })), fromMs, toMs };
    },
    [object, rangeMs, round],
  );
  const history = answer.value;
  if (!history)
    return answer.fault ? <FaultText fault={answer.fault} /> : <div className="charts" aria-busy="true" />;
  if (history.points.length + history.missingHosts.length === 0)
    return <p className="soft">No metrics in this period.</p>;
  return (
    <>
      <FaultText fault={answer.fault} />
      <div className="charts">
        {(object.startsWith("host ") ? HOST_METRICS : VM_METRICS).map(metric => (
          <Chart
            key={metric.title}
            title={metric.title}
            lines={metric.lines.map(line => lineOf(line.name, line.value, history.points))}
            show={metric.show}
            most={metric.most(memoryBytes)}
            stepMs={Number(history.stepMs)}
            fromMs={history.fromMs}
            toMs={history.toMs}
          />
        ))}
      </div>
      {history.missingHosts.length > 0 && (
        <p className="small soft">Metrics from {list(history.missingHosts)} are missing: no response.</p>
      )}
    </>
  );
}

function lineOf(name: string, value: (figures: Figures) => number, points: readonly FiguresPoint[]): Line {
  return {
    name,
    points: points.flatMap(point => (point.mean ? [[Number(point.timeMs), value(point.mean)] as const] : [])),
  };
}
