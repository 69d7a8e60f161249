// One slow request as a waterfall, above what the core, the device and the followers did.

import { Fragment } from "preact";
import { useState } from "preact/hooks";
import { path, usePoll } from "../../api";
import { type Closable, Dialog, Segments } from "../../components/forms";
import { Link, Loaded, Notice, Properties } from "../../components/layout";
import { bytes, dateTime, millis, plural, sentence, visible, zone } from "../../format";
import type { Incident, RequestTrace } from "../../reports";
import { to } from "../../router";

/** The color and the meaning of each stage. */
const STAGES: Record<string, [string, string]> = {
  socket: ["network", "In the socket buffer"],
  receive: ["network", "Receiving"],
  queue: ["queue", "Behind earlier requests"],
  admission: ["queue", "Waiting for admission"],
  handle: ["core", "Handling"],
  mesh: ["core", "Between shards"],
  append: ["core", "Appending"],
  journal_queue: ["queue", "Waiting for the journal"],
  journal_write: ["disk", "Writing to disk"],
  replication: ["replication", "Waiting for followers"],
  poll: ["idle", "Long poll (not counted)"],
  wake: ["core", "Waking up"],
  memory: ["queue", "Waiting for memory"],
  read: ["disk", "Reading"],
  response_queue: ["queue", "Behind earlier responses"],
  send: ["network", "Sending"],
};

const CAUSES: Record<string, string> = {
  device: "Slow disk",
  "device-shared": "Disk busy with other I/O",
  "journal-full": "Journal full",
  memory: "Out of cache memory",
  interval: "Group commit interval",
  "core-held": "A task held the core",
  "core-busy": "Core busy",
  "page-faults": "Page faults",
  preempted: "Another process took the CPU",
  "cpu-limit": "Container CPU limit",
  paused: "Process paused",
  follower: "Slow follower",
  quota: "Client quota",
  transaction: "Transaction coordinator",
  "head-of-line": "Behind a slow request",
  "client-slow": "Slow client",
  network: "Network",
  validation: "Batch validation",
  unknown: "Unknown",
};

const TRACKS: Record<string, string> = {
  core: "core",
  device: "disk",
  journal: "disk",
  follower: "replication",
};

export const causeName = (cause: string) => CAUSES[cause] ?? cause;
const stageColor = (name: string) => `var(--stage-${STAGES[name]?.[0] ?? "network"})`;

export function Stage({ name }: { name: string }) {
  return (
    <span title={name}>
      <span class="swatch" style={{ background: stageColor(name) }} />
      {STAGES[name]?.[1] ?? name}
    </span>
  );
}

function Waterfall({ trace, events }: { trace: RequestTrace; events: Incident["events"] }) {
  const span = trace.stages.reduce((sum, it) => sum + it.duration_ms, 0);
  const percent = (ms: number) => Math.max(0, Math.min(100, (100 * ms) / span));
  const bars = (parts: { startMs: number; duration_ms: number }[], background: string) => (
    <>
      <span class="track">
        {parts.map(({ startMs, duration_ms }, at) => {
          const [left, right] = [percent(startMs), percent(startMs + duration_ms)];
          const style = { left: `${Math.min(left, 99.6)}%`, width: `${right - left}%`, background };
          return <span key={at} style={style} title={millis(duration_ms)} />;
        })}
      </span>
      <span class="number">{millis(parts.reduce((sum, it) => sum + it.duration_ms, 0))}</span>
    </>
  );
  let elapsed = 0;
  const during = events
    .map((it) => ({ ...it, startMs: (it.start_unix_us - trace.start_unix_us) / 1000 }))
    .filter((it) => it.startMs < span && it.startMs + it.duration_ms > 0)
    .sort((a, b) => a.track.localeCompare(b.track) || a.startMs - b.startMs);
  // Events of one kind share a row.
  const rows = new Map<string, typeof during>();
  for (const it of during) {
    const kind = `${it.track} ${it.name}`;
    rows.set(kind, [...(rows.get(kind) ?? []), it]);
  }
  return (
    <>
      <h3>The request's stages</h3>
      <div class="waterfall">
        {trace.stages.map(({ stage, duration_ms }, at) => (
          <Fragment key={at}>
            <Stage name={stage} />
            {bars(
              [{ startMs: (elapsed += duration_ms) - duration_ms, duration_ms }],
              stageColor(stage),
            )}
          </Fragment>
        ))}
      </div>
      {during.length > 0 && <h3>Meanwhile on the core, the disk and the followers</h3>}
      <div class="waterfall">
        {[...rows].map(([kind, parts]) => {
          const [{ track, name }] = parts;
          const size = parts.reduce((sum, it) => sum + it.bytes, 0);
          return (
            <Fragment key={kind}>
              <span title={name}>
                <span class="muted">{track}</span> {name}
                {parts.length > 1 && ` × ${parts.length}`}
                {size > 0 && `, ${bytes(size)}`}
              </span>
              {bars(parts, `var(--stage-${TRACKS[track] ?? "network"})`)}
            </Fragment>
          );
        })}
      </div>
    </>
  );
}

export function IncidentDetail({ id, close }: Closable & { id: string }) {
  const poll = usePoll<Incident>(path`/latency/incidents/${id}`, 0);
  const [index, setIndex] = useState("0");
  return (
    <Dialog
      title={poll.data ? `Slow request: ${causeName(poll.data.cause)}` : "Slow request"}
      kind="drawer wide"
      close={close}
    >
      <Loaded poll={poll}>
        {(incident) => {
          const trace = incident.slowest[Number(index)];
          return (
            <>
              <Notice tone="warning">
                {sentence(incident.explanation)}
                {incident.advice && (
                  <p>
                    <b>What to do:</b> {incident.advice.replaceAll("`", "'")}
                  </p>
                )}
              </Notice>
              {incident.slowest.length > 1 && (
                <div class="row">
                  <span class="muted">The slowest of {plural(incident.victims, "request")}:</span>
                  <Segments
                    label="Request"
                    choices={incident.slowest.map((it, at) => [String(at), millis(it.total_ms)])}
                    value={index}
                    set={setIndex}
                  />
                </div>
              )}
              {trace && (
                <>
                  <Properties
                    items={[
                      [
                        "Request",
                        <>
                          {trace.api} of {bytes(trace.request_bytes)} from{" "}
                          <Link href={to.client(trace.client_id)} name={trace.client_id} />
                        </>,
                      ],
                      ["Latency", `${millis(trace.total_ms)}, usually ${millis(trace.usual_ms)}`],
                      [
                        "Received",
                        <>
                          {dateTime(trace.start_unix_us / 1000)} {zone} by{" "}
                          <a href={to.broker(incident.broker)}>broker {incident.broker}</a>, shard{" "}
                          {incident.shard}
                        </>,
                      ],
                      trace.topic !== null && [
                        "Written to",
                        <a
                          href={to.topic(trace.topic, {
                            record: trace.offset && `${trace.partition}/${trace.offset}`,
                          })}
                        >
                          {trace.topic}, partition {trace.partition}
                          {trace.offset && `, offset ${trace.offset}`}
                        </a>,
                      ],
                      ...trace.causes
                        .filter((it) => it.duration_ms > trace.total_ms / 50)
                        .map((it): [string, string] => [
                          causeName(it.cause),
                          `${millis(it.duration_ms)} ${visible(it.evidence.text)}`,
                        ]),
                    ]}
                  />
                  <Waterfall trace={trace} events={incident.events} />
                </>
              )}
            </>
          );
        }}
      </Loaded>
    </Dialog>
  );
}
