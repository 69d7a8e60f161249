// The cluster links: the state and lag of each mirror, and what a failover would lose.

import { usePoll } from "../api";
import type { LinkList } from "../api-types";
import { Badge, Card, Notice } from "../components/layout";
import { Table } from "../components/table";
import { count, plural, seconds, sentence } from "../format";
import type { LinkStatus, MirrorStatus } from "../reports";

const ROWS_MAX = 20;
const isWell = (state: string) => ["mirroring", "promoted"].includes(state);

function State({ state }: { state: string }) {
  return <Badge tone={isWell(state) ? "good" : "warning"}>{state}</Badge>;
}

function loss({ lag_records, lag_ms, topics }: LinkStatus) {
  if (topics.every((it) => it.phase === "promoted")) return "The link has no read-only mirrors.";
  if (lag_records === null) return "What a failover would lose is unknown for some partitions.";
  const time =
    lag_ms === null
      ? "The first copy is not complete."
      : `The mirrors have everything that their source had ${seconds(Math.ceil(lag_ms / 1000))} ago.`;
  return `A failover now would lose at least ${plural(lag_records, "record")}. ${time}`;
}

export function Links() {
  const links: LinkStatus[] = usePoll<LinkList>("/links", 5000).data?.links ?? [];
  const byUrgency = (a: MirrorStatus, b: MirrorStatus) =>
    Number(isWell(a.state)) - Number(isWell(b.state)) ||
    (b.lag_records ?? 0) - (a.lag_records ?? 0);
  return (
    <>
      {links.map((link) => (
        <Card
          key={link.name}
          title={`Link ${link.name}`}
          aside={
            <>
              <State state={link.state} />
              <span class="muted">From {link.bootstrap}</span>
            </>
          }
        >
          <div class="body stack">
            <p>
              {loss(link)}
              {link.topics.length > ROWS_MAX &&
                ` Showing the ${ROWS_MAX} of ${count(link.topics.length)} mirrors that are furthest behind.`}
            </p>
            {link.obstacles.slice(0, 5).map((it) => (
              <Notice key={it.subject + it.reason} tone="warning">
                Cannot copy {it.subject}: {it.reason}
              </Notice>
            ))}
          </div>
          {link.topics.length > 0 && (
            <Table<MirrorStatus>
              rows={[...link.topics].sort(byUrgency).slice(0, ROWS_MAX)}
              id={(it) => it.name}
              columns={[
                { name: "Mirror", cell: (it) => it.name },
                {
                  name: "State",
                  cell: (it) => <State state={it.state === "mirroring" ? it.phase : it.state} />,
                },
                {
                  name: "Reason",
                  class: "prose",
                  cell: (it) => it.partitions[0]?.reason && sentence(it.partitions[0].reason),
                },
                { name: "Partitions", class: "number", cell: (it) => count(it.partition_count) },
                { name: "Missing records", class: "number", cell: (it) => count(it.lag_records) },
                {
                  name: "Time behind",
                  class: "number",
                  cell: (it) =>
                    seconds(
                      it.phase === "promoted" || it.lag_ms === null
                        ? null
                        : Math.ceil(it.lag_ms / 1000),
                    ),
                },
              ]}
            />
          )}
        </Card>
      ))}
    </>
  );
}
