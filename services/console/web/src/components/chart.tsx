// Time series. All charts share one cursor and one time range.

import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { POLL_MS, type Params, get, query, usePoll } from "../api";
import type { Heatmap, History } from "../api-types";
import { byteRate, clock, millis, seconds, zone } from "../format";
import type { HeatmapColumn, HistoryField, HistoryPoint } from "../reports";
import { param, setParams } from "../router";
import { useSession } from "../session";
import { Segments } from "./forms";
import { Card, Empty } from "./layout";

const RANGES: Record<string, number> = {
  "5m": 300_000,
  "15m": 880_000,
  "1h": 3_600_000,
  "24h": 86_400_000,
};
/** Brokers keep one point per second for this long. */
const FINE_MS = RANGES["15m"];
let lastRange = "15m";

function rangeName() {
  if (Object.hasOwn(RANGES, param("range"))) lastRange = param("range");
  return lastRange;
}

export const rangeMs = () => RANGES[rangeName()];

export function RangePicker() {
  return (
    <Segments
      label="Time range"
      choices={Object.keys(RANGES)}
      value={rangeName()}
      set={(range) => setParams({ range })}
    />
  );
}

export const color = (name: string) =>
  getComputedStyle(document.documentElement).getPropertyValue(`--${name}`);

/** A key that changes with the width of `element` and with the color scheme. */
export function useRedrawKey(element: { current: HTMLElement | null }) {
  const [key, setKey] = useState("");
  useLayoutEffect(() => {
    const scheme = matchMedia("(prefers-color-scheme: dark)");
    const update = () => setKey(`${element.current?.clientWidth} ${scheme.matches}`);
    const observer = new ResizeObserver(update);
    observer.observe(element.current!);
    scheme.addEventListener("change", update);
    return () => {
      observer.disconnect();
      scheme.removeEventListener("change", update);
    };
  }, []);
  return key;
}

/** The history of the cluster, or of the broker, topic or group in `subject`. */
export function useHistory(subject: Params) {
  const range = rangeMs();
  const params = { ...subject, minutes: range > FINE_MS };
  return usePoll<History>(
    useSession().is_corelog ? `/history${query({ ...params, range })}` : null,
    POLL_MS,
    async (signal, previous) => {
      // The last points are requested again, because a broker may not have had them yet.
      const after = previous
        ? previous.now_ms - 3 * previous.step_ms - 3000
        : Date.now() - 2 * range;
      const next = await get<History>(`/history${query({ ...params, after_ms: after })}`, signal);
      const kept = previous?.points.filter(
        (it) => it.at_ms <= after && it.at_ms > next.now_ms - range,
      );
      return { ...next, points: [...(kept ?? []), ...next.points] };
    },
  ).data;
}

export function useHeatmap(params: Params) {
  const range = rangeMs();
  const isFine = range <= FINE_MS;
  return usePoll<Heatmap>(
    `/latency/heatmap${query({ ...params, range })}`,
    isFine ? POLL_MS : 20_000,
    async (signal, previous) => {
      const start = Date.now() - range;
      const last: HeatmapColumn | undefined = isFine ? previous?.columns.at(-3) : undefined;
      const from = Math.max(start, (last?.start_unix_us ?? 0) / 1000);
      const next = await get<Heatmap>(
        `/latency/heatmap${query({ ...params, from_ms: from })}`,
        signal,
      );
      const first = next.columns[0]?.start_unix_us ?? Infinity;
      const kept = previous?.columns.filter(
        (it) => last && it.start_unix_us < first && it.start_unix_us > start * 1000,
      );
      return { ...next, columns: [...(kept ?? []), ...next.columns] };
    },
  );
}

interface Series {
  name: string;
  values: (number | null)[];
}

/** The most points in a chart. More are averaged, which also smooths the line. */
const MAX_POINTS = 120;

/** The ends of the intervals that a chart of `history` shows, and their width. */
function intervals(history: History) {
  const span = Math.min(rangeMs(), Math.max(60_000, history.now_ms - history.since_ms));
  const width = Math.ceil(span / MAX_POINTS / history.step_ms) * history.step_ms;
  const end = Math.floor((history.now_ms - 1500) / width) * width;
  const length = Math.floor(span / width) + 1;
  return { width, times: Array.from({ length }, (_, at) => end - (length - 1 - at) * width) };
}

interface HistoryChartProps {
  title: string;
  history?: History;
  fields: [HistoryField, string][];
  format: (value: number) => string;
  /** A topic or group has no point while its values are zero. For a broker that is a gap. */
  isSparse?: boolean;
}

export function HistoryChart({ title, history, fields, format, isSparse }: HistoryChartProps) {
  const { width, times } = history ? intervals(history) : { width: 1, times: [] };
  const points = groupBy<HistoryPoint>(
    history?.points ?? [],
    (it) => Math.ceil(it.at_ms / width) * width,
  );
  const series = fields.map(([field, name]) => ({
    name,
    values: times.map((time) => {
      const within = points.get(time);
      if (!within) return isSparse && time >= history!.since_ms ? 0 : null;
      const sum = within.reduce((sum, it) => sum + (it[field] ?? 0), 0);
      return sum / (isSparse ? width / history!.step_ms : within.length);
    }),
  }));
  return <Chart title={title} times={times} series={series} format={format} />;
}

function groupBy<T>(items: T[], key: (item: T) => number) {
  const groups = new Map<number, T[]>();
  for (const item of items) groups.get(key(item))?.push(item) ?? groups.set(key(item), [item]);
  return groups;
}

export function ThroughputChart(props: { history?: History; isSparse?: boolean }) {
  return (
    <HistoryChart
      title="Throughput"
      fields={[
        ["bytes_in", "In"],
        ["bytes_out", "Out"],
      ]}
      format={byteRate}
      {...props}
    />
  );
}

export function ProduceLatencyChart({ history, broker }: { history?: History; broker?: string }) {
  const heatmap = useHeatmap({ api: "produce", broker }).data;
  const { width, times } = history ? intervals(history) : { width: 1, times: [] };
  const columns = groupBy<HeatmapColumn>(
    heatmap?.columns ?? [],
    (it) => Math.floor(it.start_unix_us / 1000 / width + 1) * width,
  );
  const quantile = (share: number) => (time: number) => {
    const counts =
      heatmap?.bounds_us.map((_, row) =>
        (columns.get(time) ?? []).reduce((sum, it) => sum + it.counts[row], 0),
      ) ?? [];
    let left = share * counts.reduce((sum, it) => sum + it, 0);
    const row = counts.findIndex((count) => count > 0 && (left -= count) <= 0);
    if (row < 0) return null;
    // Interpolates within the row.
    const [low, high] = [heatmap!.bounds_us[row - 1] ?? 0, heatmap!.bounds_us[row]];
    return (row === counts.length - 1 ? low : high + ((high - low) * left) / counts[row]) / 1000;
  };
  const series = [
    { name: "p99", values: times.map(quantile(0.99)) },
    { name: "p50", values: times.map(quantile(0.5)) },
  ];
  return <Chart title="Produce latency" times={times} series={series} format={millis} />;
}

const SECOND_STEPS = [1, 5, 15, 30, 60, 300, 900, 3600, 21_600, 86_400, 604_800, 6_048_000];

interface ChartProps {
  title: string;
  times: number[];
  series: Series[];
  format: (value: number) => string;
}

function Chart({ title, times, series, format }: ChartProps) {
  const box = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot | null>(null);
  const [cursor, setCursor] = useState<number | null>(null);
  const redrawKey = useRedrawKey(box);
  const data: uPlot.AlignedData = [
    times.map((time) => time / 1000),
    ...series.map((it) => it.values),
  ];
  const hasData = series.some((it) => it.values.some((value) => value !== null));
  useEffect(() => {
    if (!hasData) return;
    const axis = { stroke: color("muted"), font: "11px Inter", ticks: { show: false } };
    const isBytes = format === byteRate;
    const options: uPlot.Options = {
      width: box.current!.clientWidth,
      height: box.current!.clientHeight,
      padding: [10, 26, 0, 0],
      legend: { show: false },
      cursor: { y: false, sync: { key: "time" }, drag: { x: false } },
      hooks: { setCursor: [(it) => setCursor(it.cursor.idx ?? null)] },
      scales: { y: { range: (_plot, _min, max) => [0, (max || (isBytes ? 1024 : 4)) * 1.1] } },
      axes: [
        {
          ...axis,
          size: 26,
          space: 84,
          grid: { show: false },
          values: (_plot, ticks, _axis, _space, step) =>
            ticks.map((it) => clock(it * 1000).slice(0, step < 60 ? 8 : 5)),
        },
        {
          ...axis,
          size: 74,
          space: 34,
          grid: { stroke: color("border"), width: 1 },
          values: (_plot, ticks) => ticks.map((it) => (it ? format(it) : "0")),
          incrs: isBytes
            ? Array.from({ length: 50 }, (_, it) => 2 ** it)
            : format === seconds
              ? SECOND_STEPS
              : undefined,
        },
      ],
      series: [
        {},
        ...series.map((_, at) => {
          const stroke = color(`series-${at + 1}`);
          return {
            stroke,
            fill: `${stroke}14`,
            width: 1.5,
            points: { show: true, size: 4, fill: stroke, filter: isolatedPoints },
          };
        }),
      ],
    };
    plot.current = new uPlot(options, data, box.current!);
    return () => {
      plot.current?.destroy();
      plot.current = null;
    };
  }, [redrawKey, hasData]);
  useEffect(() => plot.current?.setData(data), [JSON.stringify(data)]);
  const legend = series.map(({ name, values }, at) => {
    const value = cursor === null ? values.slice(-5).findLast((it) => it !== null) : values[cursor];
    return (
      <span key={name}>
        <span class="swatch" style={{ background: `var(--series-${at + 1})` }} />
        {name} <b>{value == null ? "–" : format(value)}</b>
      </span>
    );
  });
  return (
    <Card
      title={title}
      aside={
        <div class="legend">
          {cursor !== null && times[cursor] && (
            <span>
              {clock(times[cursor])} {zone}
            </span>
          )}
          {legend}
        </div>
      }
    >
      <div class="chart" ref={box} role="img" aria-label={`${title} over time`}>
        {!hasData && times.length > 0 && <Empty>No data in this time range</Empty>}
      </div>
    </Card>
  );
}

/** The points without a neighbor, which a line would not show. */
function isolatedPoints(plot: uPlot, series: number): number[] {
  const values = Array.from(plot.data[series]);
  return values.flatMap((value, at) =>
    value != null && values[at - 1] == null && values[at + 1] == null ? [at] : [],
  );
}
