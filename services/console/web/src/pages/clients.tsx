// Who is connected: clients by id and user, and their connections.

import { useRef } from "preact/hooks";
import { query, usePoll } from "../api";
import type { ClientList, ClientRow, ConnectionList } from "../api-types";
import {
  Badge,
  Card,
  Empty,
  Link,
  Loaded,
  Names,
  PageHeader,
  Stats,
  Tabs,
  currentTab,
} from "../components/layout";
import { List, Pager, Table, pageOf, useList } from "../components/table";
import { MISSING, byteRate, bytes, compact, count, millis, recent, seconds, zone } from "../format";
import type { Connection, Telemetry } from "../reports";
import { go, to } from "../router";

const rowId = (it: ClientRow) => JSON.stringify([it.client_id, it.user]);
const userName = (principal: string) => principal.replace(/^User:/, "") || "not authenticated";
/** Rates are averages over this many responses. */
const SAMPLES = 6;

export function Clients() {
  const poll = useList<ClientList>("/clients");
  const samples = useRef<ClientList[]>([]).current;
  if (poll.data && samples.at(-1) !== poll.data && samples.push(poll.data) > SAMPLES)
    samples.shift();
  const perSecond = (row: ClientRow, field: "bytes_received" | "bytes_sent") => {
    const find = (sample: ClientList) => sample.clients.find((it) => rowId(it) === rowId(row));
    const oldest = samples.find(find);
    const elapsed = oldest ? poll.data!.now_ms - oldest.now_ms : 0;
    // A closed connection takes its bytes out of the total.
    return elapsed > 0
      ? Math.max(0, (1000 * (row[field] - find(oldest!)![field])) / elapsed)
      : null;
  };
  return (
    <>
      <PageHeader title="Clients" />
      <List
        poll={poll}
        noun="clients"
        rows={(data) => data.clients}
        id={rowId}
        open={(it) => go(to.client(it.client_id))}
        empty={<Empty icon="clients" title="No client is connected" />}
        columns={[
          {
            name: "Client id",
            sort: "name",
            cell: (it) => <Link href={to.client(it.client_id)} name={it.client_id} />,
          },
          !!poll.data?.clients.some((it) => it.user !== "User:ANONYMOUS") && {
            name: "User",
            class: "narrow",
            cell: (it) => userName(it.user),
          },
          { name: "Library", class: "narrow", cell: (it) => it.software.join(", ") || MISSING },
          {
            name: "Produces to",
            class: "narrow",
            cell: (it) => <Names names={it.produces_to} href={to.topic} most={1} />,
          },
          {
            name: "Consumes from",
            class: "narrow",
            cell: (it) => <Names names={it.consumes_from} href={to.topic} most={1} />,
          },
          {
            name: "Connections",
            class: "number",
            sort: "connections",
            cell: (it) => count(it.connections),
          },
          {
            name: "In",
            class: "number",
            sort: "bytes_received",
            cell: (it) => byteRate(perSecond(it, "bytes_received")),
          },
          {
            name: "Out",
            class: "number",
            sort: "bytes_sent",
            cell: (it) => byteRate(perSecond(it, "bytes_sent")),
          },
          {
            name: "Batch",
            class: "number",
            cell: (it) =>
              it.produced_batches ? bytes(it.produced_bytes / it.produced_batches) : MISSING,
          },
          !!poll.data?.clients.some((it) => it.client_latency_ms !== null) && {
            name: "Own latency",
            class: "number",
            cell: (it: ClientRow) => millis(it.client_latency_ms),
            hint: "The mean request latency that the producer reported",
          },
          { name: "Errors", class: "number", sort: "errors", cell: (it) => <Errors row={it} /> },
          {
            name: "Throttled",
            class: "number",
            sort: "throttled_ms",
            cell: (it) => <Throttled ms={it.throttled_ms} />,
          },
        ]}
      />
    </>
  );
}

const Errors = ({ row }: { row: { errors: number; last_error: string | null } }) =>
  row.errors ? (
    <span title={row.last_error ?? ""}>
      <Badge tone="warning">{count(row.errors)}</Badge>
    </span>
  ) : (
    <>0</>
  );
const Throttled = ({ ms }: { ms: number }) =>
  ms ? <Badge tone="warning">{millis(ms)}</Badge> : <>{MISSING}</>;

const TABS = ["Open", "Closed", "APIs", "Client metrics"];

export function Client({ name }: { name: string }) {
  const poll = usePoll<ConnectionList>(`/connections?client_id=${encodeURIComponent(name)}`);
  const tab = currentTab(TABS);
  return (
    <>
      <PageHeader parent="Clients" title={name || "No client id"}>
        <a class="button" href={`#/latency${query({ client: name })}`}>
          Latency incidents
        </a>
        <a class="button" href={`#/access${query({ tab: "quotas", q: name })}`}>
          Quotas
        </a>
      </PageHeader>
      <Loaded poll={poll}>
        {(data) => {
          const open: Connection[] = data.open;
          const sum = (value: (it: Connection) => number) =>
            open.reduce((sum, it) => sum + value(it), 0);
          const produces = sum((it) => it.produce_latency.count);
          return (
            <>
              <Stats
                items={[
                  ["Connections", count(open.length)],
                  ["Requests", compact(sum((it) => it.requests))],
                  ["Received", bytes(sum((it) => it.bytes_received))],
                  ["Sent", bytes(sum((it) => it.bytes_sent))],
                  [
                    "Mean produce time",
                    millis(
                      produces ? sum((it) => it.produce_latency.total_us) / produces / 1000 : null,
                    ),
                  ],
                ]}
              />
              <Tabs tabs={TABS} />
              <Card>
                {tab === "APIs" ? (
                  <Apis connections={open} />
                ) : tab === "Client metrics" ? (
                  <Metrics pushes={data.telemetry} />
                ) : (
                  <Connections
                    rows={tab === "Open" ? open : data.closed}
                    isClosed={tab === "Closed"}
                  />
                )}
              </Card>
            </>
          );
        }}
      </Loaded>
    </>
  );
}

function Connections({ rows, isClosed }: { rows: Connection[]; isClosed: boolean }) {
  return (
    <>
      <Table
        rows={pageOf(rows)}
        id={(it) => `${it.broker} ${it.shard} ${it.id}`}
        empty={
          isClosed
            ? "No connection of this client closed recently."
            : "This client is not connected."
        }
        columns={[
          { name: "Address", cell: (it) => it.address },
          { name: "User", class: "narrow", cell: (it) => userName(it.user) },
          {
            name: "Served by",
            cell: (it) => (
              <a href={to.broker(it.broker)}>
                Broker {it.broker}, shard {it.shard}
              </a>
            ),
          },
          isClosed
            ? { name: `Closed (${zone})`, cell: (it) => recent(it.closed!.at_ms) }
            : {
                name: "Library",
                class: "narrow",
                cell: (it) => `${it.software_name} ${it.software_version}`,
              },
          isClosed
            ? { name: "Reason", cell: (it) => it.closed!.reason }
            : {
                name: "Topics",
                cell: (it) => (
                  <Names names={it.topics.map((topic) => topic.name)} href={to.topic} most={1} />
                ),
              },
          {
            name: "Age",
            class: "number",
            cell: (it) => seconds(((it.closed?.at_ms ?? Date.now()) - it.opened_ms) / 1000),
          },
          { name: "Requests", class: "number", cell: (it) => count(it.requests) },
          { name: "Errors", class: "number", cell: (it) => <Errors row={it} /> },
          { name: "Throttled", class: "number", cell: (it) => <Throttled ms={it.throttled_ms} /> },
        ]}
      />
      <Pager total={rows.length} />
    </>
  );
}

function Apis({ connections }: { connections: Connection[] }) {
  const versions = new Map(connections.flatMap((it) => Object.entries(it.api_versions)));
  return (
    <Table
      rows={[...versions].sort()}
      id={([api]) => api}
      empty="The open connections have not used any Kafka API."
      columns={[
        { name: "API", cell: ([api]) => api },
        { name: "Version", class: "fill", cell: ([, version]) => version },
      ]}
    />
  );
}

function Metrics({ pushes }: { pushes: Telemetry[] }) {
  const rows = pushes.flatMap((push) =>
    push.metrics.map((metric) => ({ ...metric, instance: push.instance_id })),
  );
  return (
    <>
      <Table
        rows={pageOf(rows)}
        id={(it) => `${it.instance} ${it.name} ${it.broker}`}
        empty="This client does not push its own metrics (KIP-714)."
        columns={[
          { name: "Instance", class: "mono", cell: (it) => it.instance },
          { name: "Metric", class: "mono fill", cell: (it) => it.name },
          { name: "Broker", class: "number", cell: (it) => it.broker ?? MISSING },
          { name: "Value", class: "number", cell: (it) => compact(it.value) },
        ]}
      />
      <Pager total={rows.length} />
    </>
  );
}
