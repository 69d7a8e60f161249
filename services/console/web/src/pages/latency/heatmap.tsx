// The number of requests by time and latency, on a canvas with a logarithmic axis.

import { useEffect, useRef, useState } from "preact/hooks";
import type { Heatmap, IncidentRow } from "../../api-types";
import { color, rangeMs, useRedrawKey } from "../../components/chart";
import { clock, millis, zone } from "../../format";
import type { HeatmapColumn } from "../../reports";

export interface Area {
  fromMs: number;
  toMs: number;
  minMs: number;
  maxMs: number;
}
type Point = [x: number, y: number];

const [LEFT, RIGHT, TOP, BOTTOM] = [68, 16, 10, 26];
const MIN_CELL_PIXELS = 7;
const TICK_SECONDS = [10, 30, 60, 120, 300, 600, 1800, 3600, 10_800, 21_600];

/** Converts between pixels, times and latencies. */
function scales(heatmap: Heatmap, incidents: IncidentRow[], width: number, height: number) {
  const [columns, step] = [heatmap.columns as HeatmapColumn[], heatmap.step_seconds * 1000];
  const last = Math.max(Date.now() - 2000, (columns.at(-1)?.start_unix_us ?? 0) / 1000);
  const first = Math.max(
    last - rangeMs(),
    Math.min(last - 60 * Math.min(step, 10_000), (columns[0]?.start_unix_us ?? Infinity) / 1000),
  );
  const cellMs = Math.ceil(((last - first) * MIN_CELL_PIXELS) / width / step) * step;
  const [from, to] = [Math.floor(first / cellMs) * cellMs, Math.floor(last / cellMs + 1) * cellMs];
  const bounds = heatmap.bounds_us.map(
    (bound, row, all) => (row === all.length - 1 ? 2 * all[row - 1] : bound) / 1000,
  );
  const used = bounds.filter((_, row) => columns.some((it) => it.counts[row] > 0));
  const [low, high] = [
    Math.min(0.1, ...used) / 2,
    1.5 * Math.max(100, ...used, ...incidents.map((it) => it.slowest_ms)),
  ].map(Math.log);
  const [plotWidth, plotHeight] = [width - LEFT - RIGHT, height - TOP - BOTTOM];
  return {
    from,
    to,
    cellMs,
    bounds,
    plotWidth,
    plotHeight,
    x: (ms: number) => LEFT + (plotWidth * (ms - from)) / (to - from),
    y: (ms: number) => TOP + plotHeight * Math.min(1, (high - Math.log(ms)) / (high - low)),
    time: (x: number) => Math.round(from + ((x - LEFT) * (to - from)) / plotWidth),
    latency: (y: number) =>
      Number(Math.exp(high - ((y - TOP) * (high - low)) / plotHeight).toPrecision(3)),
  };
}

type Scales = ReturnType<typeof scales>;

function drawAxes(context: CanvasRenderingContext2D, scale: Scales) {
  Object.assign(context, { font: "11px Inter", textBaseline: "middle", textAlign: "right" });
  for (let ms = 0.01; scale.y(ms) >= TOP; ms *= 10) {
    if (scale.y(ms) >= TOP + scale.plotHeight) continue;
    context.fillStyle = color("border");
    context.fillRect(LEFT, Math.round(scale.y(ms)), scale.plotWidth, 1);
    context.fillStyle = color("muted");
    context.fillText(millis(ms), LEFT - 10, scale.y(ms));
  }
  const tick =
    1000 * (TICK_SECONDS.find((it) => scale.x(scale.from + it * 1000) - LEFT > 90) ?? 43_200);
  context.textAlign = "center";
  for (
    let ms = Math.ceil(scale.from / tick) * tick;
    scale.x(ms) < LEFT + scale.plotWidth - 16;
    ms += tick
  ) {
    context.fillText(
      clock(ms).slice(0, tick < 60_000 ? 8 : 5),
      scale.x(ms),
      TOP + scale.plotHeight + 14,
    );
  }
}

function drawCells(context: CanvasRenderingContext2D, scale: Scales, columns: HeatmapColumn[]) {
  const cells = new Map<number, number[]>();
  for (const { start_unix_us, counts } of columns) {
    const start = Math.floor(start_unix_us / 1000 / scale.cellMs) * scale.cellMs;
    if (start >= scale.from)
      cells.set(
        start,
        counts.map((count, row) => count + (cells.get(start)?.[row] ?? 0)),
      );
  }
  const most = Math.max(2, ...[...cells.values()].map((counts) => Math.max(...counts)));
  context.fillStyle = color("series-1");
  for (const [start, counts] of cells) {
    const [left, right] = [start, start + scale.cellMs].map((it) => Math.round(scale.x(it)));
    counts.forEach((count, row) => {
      if (count === 0) return;
      const [top, bottom] = [scale.bounds[row], scale.bounds[row - 1] ?? scale.bounds[0] / 2].map(
        (it) => Math.round(scale.y(it)),
      );
      context.globalAlpha = 0.2 + (0.8 * Math.log(count)) / Math.log(most);
      context.fillRect(left, top, right - left - 1, Math.max(1, bottom - top - 1));
    });
  }
  context.globalAlpha = 1;
}

interface Props {
  heatmap: Heatmap;
  incidents: IncidentRow[];
  area?: Area;
  select: (area?: Area) => void;
  open: (incident: string) => void;
}

export function HeatmapCanvas({ heatmap, incidents, area, select, open }: Props) {
  const canvas = useRef<HTMLCanvasElement>(null);
  const drawn = useRef<Scales | null>(null);
  const [drag, setDrag] = useState<[Point, Point]>();
  const [hover, setHover] = useState<Point>();
  const redrawKey = useRedrawKey(canvas);
  useEffect(() => {
    const element = canvas.current!;
    const { clientWidth: width, clientHeight: height } = element;
    const scale = (drag && drawn.current) || scales(heatmap, incidents, width, height);
    drawn.current = scale;
    Object.assign(element, { width: width * devicePixelRatio, height: height * devicePixelRatio });
    const context = element.getContext("2d")!;
    context.scale(devicePixelRatio, devicePixelRatio);
    drawAxes(context, scale);
    drawCells(context, scale, heatmap.columns);
    Object.assign(context, {
      strokeStyle: color("warning"),
      fillStyle: color("surface"),
      lineWidth: 1.5,
    });
    for (const it of incidents.filter((it) => it.start_ms >= scale.from)) {
      context.beginPath();
      context.arc(scale.x(it.start_ms), scale.y(it.slowest_ms), 3.5, 0, 2 * Math.PI);
      context.fill();
      context.stroke();
    }
    const corners =
      drag ??
      (area && [
        [Math.max(LEFT, scale.x(area.fromMs)), scale.y(area.maxMs)],
        [scale.x(area.toMs), scale.y(area.minMs)],
      ]);
    if (!corners) return;
    const [[x0, y0], [x1, y1]] = corners;
    Object.assign(context, {
      strokeStyle: color("text"),
      fillStyle: `${color("accent")}22`,
      lineWidth: 1,
    });
    context.fillRect(x0, y0, x1 - x0, y1 - y0);
    context.strokeRect(x0, y0, x1 - x0, y1 - y0);
  }, [heatmap, incidents, JSON.stringify(area), drag, redrawKey]);

  const point = (event: PointerEvent): Point => [
    Math.max(LEFT, event.offsetX),
    Math.max(0, event.offsetY),
  ];
  const finish = () => {
    setDrag(undefined);
    if (!drag || !drawn.current) return;
    const [[[x0, y0], [x1, y1]], scale] = [drag, drawn.current];
    if (Math.abs(x1 - x0) < 4) {
      const distance = (it: IncidentRow) =>
        Math.hypot(scale.x(it.start_ms) - x0, scale.y(it.slowest_ms) - y0);
      const [nearest] = incidents
        .filter((it) => distance(it) < 24)
        .sort((a, b) => distance(a) - distance(b));
      return nearest ? open(nearest.id) : select(undefined);
    }
    // A flat drag selects only a time.
    const [top, bottom] =
      Math.abs(y1 - y0) < 12 ? [TOP, TOP + scale.plotHeight] : [Math.min(y0, y1), Math.max(y0, y1)];
    select({
      fromMs: scale.time(Math.min(x0, x1)),
      toMs: scale.time(Math.max(x0, x1)),
      minMs: scale.latency(bottom),
      maxMs: scale.latency(top),
    });
  };
  return (
    <>
      <canvas
        ref={canvas}
        class="heatmap"
        role="img"
        aria-label="Heatmap of requests by time and latency. The tables below have the same data."
        onPointerDown={(event) => {
          event.currentTarget.setPointerCapture(event.pointerId);
          setDrag([point(event), point(event)]);
        }}
        onPointerMove={(event) => {
          setHover(point(event));
          if (drag) setDrag([drag[0], point(event)]);
        }}
        onPointerLeave={() => setHover(undefined)}
        onPointerUp={finish}
      />
      <div class="toolbar muted">
        <span>
          {hover && drawn.current
            ? `${clock(drawn.current.time(hover[0]))} ${zone} · ${millis(drawn.current.latency(hover[1]))}`
            : `Times are in ${zone}.`}
        </span>
        <span class="legend">
          <span>
            Few requests
            <span class="ramp" />
            many
          </span>
        </span>
      </div>
    </>
  );
}
