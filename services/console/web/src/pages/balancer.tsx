// The balancer's moves with their reasons, and what keeps it from acting.

import { usePoll } from "../api";
import type { BalancerStatus } from "../api-types";
import { Badge, Card, Meter, Notice } from "../components/layout";
import { Table } from "../components/table";
import { bytes, count, plural, seconds, sentence } from "../format";
import type { BalancerMove, BalancerReport } from "../reports";

const HINTS: Record<string, string> = {
  off: "The setting balancer.mode turns it on.",
  paused: "Nothing is repaired until you run corelog cluster balancer resume.",
  starting: "The controller or a broker is new, and load reports are being collected.",
  idle: "Nothing needs to move.",
};

export function Balancer() {
  const report: BalancerReport | null | undefined =
    usePoll<BalancerStatus>("/balancer").data?.balancer;
  if (!report) return null;
  const { state, moving, queued_moves, queued_bytes, pinned_partitions } = report;
  const sentences = [
    HINTS[state],
    moving + queued_moves > 0 &&
      `${plural(moving, "move")} in progress; ${count(queued_moves)} more planned, with ${bytes(queued_bytes)} to copy.`,
    ...report.brokers.map((it) => it.note && `Broker ${it.id}: ${it.note}.`),
    pinned_partitions > 0 &&
      `${plural(pinned_partitions, "partition")} pinned by a manual assignment.`,
  ];
  return (
    <Card
      title="Balancer"
      aside={
        <>
          <Badge tone={["off", "paused", "stalled"].includes(state) ? "warning" : "good"}>
            {state}
          </Badge>
          <span class="muted">Mode {report.mode}</span>
        </>
      }
    >
      <div class="body">
        <p>{sentences.filter(Boolean).join(" ")}</p>
        {report.stalls.map((it) => (
          <Notice key={it.reason} tone="warning">
            {sentence(it.reason)}
          </Notice>
        ))}
      </div>
      {report.moves.length > 0 && (
        <Table<BalancerMove>
          rows={report.moves.slice(0, 50)}
          id={(it) => `${it.topic} ${it.partition}`}
          columns={[
            { name: "Partition", cell: (it) => `${it.topic}:${it.partition}` },
            { name: "Brokers", cell: (it) => `${it.from.join(", ")} → ${it.to.join(", ")}` },
            {
              name: "Reason",
              class: "prose",
              cell: (it) => sentence(it.obstacle ? `${it.reason} (${it.obstacle})` : it.reason),
            },
            {
              name: "Copied",
              class: "number",
              cell: (it) => (
                <Meter share={it.copied_bytes / it.total_bytes}>
                  {bytes(it.copied_bytes)} of {bytes(it.total_bytes)}
                </Meter>
              ),
            },
            { name: "Time left", class: "number", cell: (it) => seconds(it.seconds_left) },
          ]}
        />
      )}
    </Card>
  );
}
