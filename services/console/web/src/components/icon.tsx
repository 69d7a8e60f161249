// Line icons on a grid of 24 units.

const CIRCLE = "M3 12a9 9 0 1 0 18 0a9 9 0 1 0-18 0";

const PATHS = {
  overview: "M4 4h6v8H4zM14 4h6v4h-6zM14 12h6v8h-6zM4 16h6v4H4z",
  topics: "M12 3l9 5-9 5-9-5zM3 12.5l9 5 9-5M3 17l9 5 9-5",
  records: "M9 6h11M9 12h11M9 18h11M4 6h.5M4 12h.5M4 18h.5",
  groups:
    "M5.5 8a3.5 3.5 0 1 0 7 0a3.5 3.5 0 1 0-7 0M2.5 20c0-7 13-7 13 0M16 4.8c3.5 1 3.5 5.5 0 6.5M18 15c2.3.8 3.5 2.5 3.5 5",
  queues: "M3 13l3-8h12l3 8v6H3zM3 13h5l1.5 3h5l1.5-3h5",
  schemas: "M9 4C4 4 9 12 4 12c5 0 0 8 5 8M15 4c5 0 0 8 5 8-5 0 0 8-5 8",
  latency: "M2 12h4l3-8 6 16 3-8h4",
  clients: "M9 3v5M15 3v5M6 8h12v4a6 5 0 0 1-12 0zM12 17v4",
  brokers: "M4 4h16v6.5H4zM4 13.5h16V20H4zM7.5 7.3h.5M7.5 16.8h.5",
  transactions: "M4 8h16l-4-4M20 16H4l4 4",
  access: "M12 3l8 3v6c0 5-4 8-8 9-4-1-8-4-8-9V6zM9 12l2 2 4-4",
  search: "M4 11a7 7 0 1 0 14 0a7 7 0 1 0-14 0M16 16l5 5",
  plus: "M12 5v14M5 12h14",
  close: "M6 6l12 12M18 6L6 18",
  copy: "M9 9h11v11H9zM5 15H4V4h11v1",
  download: "M12 4v11M7 11l5 5 5-5M4 20h16",
  upload: "M12 16V5M7 9l5-5 5 5M4 20h16",
  play: "M7 4l13 8-13 8z",
  pause: "M8 5v14M16 5v14",
  check: "M5 13l5 5 9-11",
  good: `${CIRCLE}M8 12.5l3 3 5-6`,
  notice: `${CIRCLE}M12 11v5M12 8v.1`,
  warning: "M12 3.5l9.5 16.5h-19zM12 10v4M12 17v.1",
  critical: `${CIRCLE}M9 9l6 6M15 9l-6 6`,
  lock: "M5 11h14v10H5zM8 11V7a4 4 0 0 1 8 0v4",
};

export type IconName = keyof typeof PATHS;

export function Icon({ name, tone = "" }: { name: IconName; tone?: string }) {
  return (
    <svg class={`icon ${tone}`} viewBox="0 0 24 24" aria-hidden="true">
      <path d={PATHS[name]} />
    </svg>
  );
}
