// Brokers with a tile for each shard, coordinators, reassignments and elections.

import { call, query, usePoll } from "../api";
import type {
  BrokerList,
  BrokerRow,
  ChangedPartitions,
  ReassignmentList,
  ReassignmentPlan,
} from "../api-types";
import { ProduceLatencyChart, RangePicker, ThroughputChart, useHistory } from "../components/chart";
import { Action, Change, type Closable, Field, useCli, useForm } from "../components/forms";
import {
  Badge,
  Card,
  Empty,
  Loaded,
  Meter,
  Names,
  Notice,
  PageHeader,
  Properties,
  Stats,
} from "../components/layout";
import { Table } from "../components/table";
import {
  MISSING,
  byteRate,
  bytes,
  count,
  millis,
  percent,
  plural,
  rate,
  sentence,
} from "../format";
import type {
  BrokerStatus,
  CoordinatorStatus,
  DiskReport,
  PartitionSet,
  Reassignment,
  ShardBusy,
  ShardStats,
} from "../reports";
import { go, to } from "../router";
import { useClusterDenial, useSession } from "../session";
import { Balancer } from "./balancer";

type Row = Omit<BrokerRow, "status" | "disk" | "shards" | "tasks"> & {
  status: BrokerStatus;
  disk: DiskReport | null;
  shards: ShardStats[];
  tasks: ShardBusy[];
};

function Status({ row: { status, disk, is_unreachable } }: { row: Row }) {
  if (!status.is_up) return <Badge tone="critical">{disk ? "fenced" : "down"}</Badge>;
  if (is_unreachable) return <Badge tone="critical">not responding</Badge>;
  return (
    <>
      {disk && disk.state !== "healthy" ? (
        <Badge tone={disk.state === "low" ? "warning" : "critical"}>disk {disk.state}</Badge>
      ) : (
        <Badge tone="good">up</Badge>
      )}
      {status.out_of_sync > 0 && (
        <Badge tone="warning">{count(status.out_of_sync)} out of sync</Badge>
      )}
      {status.is_cordoned && <Badge>cordoned</Badge>}
    </>
  );
}

const total = (row: Row, value: (shard: ShardStats) => number) =>
  row.shards.length ? row.shards.reduce((sum, it) => sum + value(it), 0) : null;

export function BrokerTable({ brokers }: { brokers: Row[] }) {
  const busiest = (it: Row) => Math.max(...it.shards.map((shard) => shard.busy));
  return (
    <Table
      rows={brokers}
      id={(it) => it.status.id}
      open={(it) => go(to.broker(it.status.id))}
      columns={[
        {
          name: "Broker",
          cell: (it) => <a href={to.broker(it.status.id)}>Broker {it.status.id}</a>,
        },
        { name: "Status", cell: (it) => <Status row={it} /> },
        {
          name: "Address",
          cell: (it) =>
            (it.status.address ?? MISSING) + (it.status.rack ? ` (${it.status.rack})` : ""),
        },
        { name: "Leaders", class: "number", cell: (it) => count(it.status.leaders) },
        { name: "Replicas", class: "number", cell: (it) => count(it.status.replicas) },
        {
          name: "In",
          class: "number",
          cell: (it) => byteRate(total(it, (shard) => shard.rates.bytes_in)),
        },
        {
          name: "Busiest shard",
          class: "number",
          cell: (it) =>
            it.shards.length ? <Meter share={busiest(it)}>{percent(busiest(it))}</Meter> : MISSING,
        },
        {
          name: "Disk free",
          class: "number",
          cell: ({ disk }) =>
            disk?.total_bytes ? (
              <span
                title={`${bytes(disk.total_bytes - disk.free_bytes)} of ${bytes(disk.total_bytes)} used`}
              >
                {bytes(disk.free_bytes)}{" "}
                <span class="muted">({percent(disk.free_bytes / disk.total_bytes)})</span>
              </span>
            ) : (
              MISSING
            ),
        },
      ]}
    />
  );
}

const CONDITIONS = [
  ["offline", "Offline"],
  ["under_min_isr", "Below the minimum in-sync replicas"],
  ["under_replicated", "Under-replicated"],
];
/** With more shards than this, only a broker's own page has tiles. */
const MAX_TILES = 24;

export function Brokers() {
  const poll = usePoll<BrokerList>("/brokers?tasks=true");
  const [denial, cli] = [useClusterDenial("alter"), useCli()];
  const elect = () =>
    call<ChangedPartitions>("POST", "/leader-elections", {}).then(
      (it) => `${plural(it.partitions, "partition")} changed their leader.`,
    );
  return (
    <>
      <PageHeader title="Brokers">
        <Action label="Elect preferred leaders" denial={denial}>
          {(close) => (
            <Change
              title="Elect preferred leaders"
              verb="Elect"
              command={cli("cluster", "elect")}
              run={elect}
              close={close}
            >
              <p>
                The first replica of each partition becomes its leader, if that replica is in sync.
                Clients switch within a moment, and no record is lost.
              </p>
            </Change>
          )}
        </Action>
        <Action label="Reassign partitions" denial={denial}>
          {(close) => <Reassign brokers={poll.data?.brokers ?? []} close={close} />}
        </Action>
      </PageHeader>
      <Loaded poll={poll}>
        {(data) => (
          <>
            {CONDITIONS.map(([name, label]) => {
              const set: PartitionSet = data.partitions[name];
              return (
                set.count > 0 && (
                  <Notice key={name} tone={name === "under_replicated" ? "warning" : "critical"}>
                    <b>
                      {label}: {plural(set.count, "partition")}.
                    </b>{" "}
                    <Names
                      names={set.examples}
                      most={6}
                      total={set.count}
                      href={(it) => to.topic(it.split(":")[0], { tab: "partitions" })}
                    />
                  </Notice>
                )
              );
            })}
            <Card>
              <BrokerTable brokers={data.brokers} />
            </Card>
            {data.brokers.length > 1 && <Balancer />}
            {data.partitions.reassigning.count > 0 && <Reassignments denial={denial} />}
            {data.brokers.flatMap((it) => it.shards).length <= MAX_TILES && (
              <Shards brokers={data.brokers} />
            )}
            <Card
              title="Coordinators"
              aside={
                data.format_level !== null && (
                  <span class="muted">
                    Format level {data.format_level}
                    {data.format_level! < data.supported_format_level! &&
                      `. This release supports ${data.supported_format_level}; raise it with corelog cluster finalize.`}
                  </span>
                )
              }
            >
              <Table<CoordinatorStatus>
                rows={data.coordinators}
                id={(it) => it.address}
                columns={[
                  { name: "Coordinator", cell: (it) => `Coordinator ${it.id ?? ""}` },
                  {
                    name: "Status",
                    cell: (it) => (
                      <Badge tone={it.is_up ? "good" : "critical"}>
                        {it.is_up ? "up" : "down"}
                      </Badge>
                    ),
                  },
                  {
                    name: "Role",
                    cell: (it) =>
                      it.is_controller ? "Controller" : it.is_voter ? "Voter" : "Catching up",
                  },
                  { name: "Address", cell: (it) => it.address },
                  {
                    name: "Metadata offset",
                    class: "number",
                    cell: (it) => count(it.log_end_offset),
                  },
                ]}
              />
            </Card>
          </>
        )}
      </Loaded>
    </>
  );
}

export function Broker({ name }: { name: string }) {
  const poll = usePoll<BrokerList>(`/brokers${query({ tasks: true, broker: name })}`);
  const { is_corelog } = useSession();
  const history = useHistory({ broker: name });
  const row: Row | undefined = poll.data?.brokers.find((it) => String(it.status.id) === name);
  return (
    <>
      <PageHeader parent="Brokers" title={`Broker ${name}`} badge={row && <Status row={row} />}>
        {is_corelog && <RangePicker />}
      </PageHeader>
      <Loaded poll={poll}>
        {() =>
          !row ? (
            <Card>
              <Empty icon="search" title="No broker has this id" />
            </Card>
          ) : (
            <>
              {!row.status.is_up && (
                <Notice tone="critical">
                  Broker {name} at {row.status.address}{" "}
                  {row.disk ? "runs, but is fenced" : "is down"}.{" "}
                  {plural(row.status.out_of_sync, "replica")} on it are out of sync. The{" "}
                  <a href="#/">overview</a> says what to do.
                </Notice>
              )}
              {row.disk?.reason && <Notice tone="warning">{sentence(row.disk.reason)}</Notice>}
              <Stats
                items={[
                  ["Leaders", count(row.status.leaders)],
                  ["Replicas", count(row.status.replicas)],
                  ["Connections", count(total(row, (it) => it.connections))],
                  ["Disk free", bytes(row.disk?.free_bytes)],
                  ["Release", row.version ?? MISSING],
                ]}
              />
              {is_corelog && (
                <div class="columns">
                  <ThroughputChart history={history} />
                  <ProduceLatencyChart history={history} broker={name} />
                </div>
              )}
              {row.shards.length > 0 && <Shards brokers={[row]} />}
            </>
          )
        }
      </Loaded>
    </>
  );
}

function Shards({ brokers }: { brokers: Row[] }) {
  if (brokers.every((it) => it.shards.length === 0)) return null;
  return (
    <Card title="Shards" aside={<span class="muted">Each runs on one core.</span>}>
      <div class="body tiles">
        {brokers.flatMap((row) =>
          row.shards.map((shard) => (
            <ShardTile key={`${row.status.id} ${shard.shard}`} row={row} shard={shard} />
          )),
        )}
      </div>
    </Card>
  );
}

/** What a task does, by its module. `corelog latency --json` has the tasks themselves. */
const ACTIVITIES: [RegExp, string][] = [
  [/replica|feed|fetcher/, "Replication"],
  [/tier|upload/, "Tiered storage"],
  [/compact/, "Compaction"],
  [/stats|lag|latency|metrics/, "Statistics"],
  [/connection|accept/, "Requests"],
  [/writer|flush|store/, "Disk writes"],
  [/link|cluster|apply/, "Cluster metadata"],
  [/groups|shares|transactions|engine/, "Groups and transactions"],
];

function ShardTile({ row, shard }: { row: Row; shard: ShardStats }) {
  const tasks = row.tasks.find((it) => it.shard === shard.shard)?.tasks ?? [];
  const busyMs = tasks.reduce((sum, it) => sum + it.busy_ms, 0);
  const byActivity = new Map<string, number>();
  for (const task of tasks) {
    const activity = ACTIVITIES.find(([pattern]) => pattern.test(task.name))?.[1] ?? "Other work";
    byActivity.set(activity, (byActivity.get(activity) ?? 0) + task.busy_ms);
  }
  const { journal } = shard;
  return (
    <div class="tile">
      <div class="row">
        <b class="grow">
          Broker {row.status.id}, shard {shard.shard}
        </b>
        {percent(shard.busy)} busy
      </div>
      <Meter share={shard.busy} tone={shard.busy > 0.9 ? "wide warning" : "wide"} />
      <Properties
        items={[
          ["Requests", rate(shard.requests)],
          ["Partitions led", count(shard.partitions)],
          [
            "Journal writes",
            journal.writes
              ? `${rate(journal.writes)}, ${millis(journal.write_seconds * 1000)} each`
              : "none",
          ],
          journal.stalls > 0 && ["Journal stalls", count(journal.stalls)],
        ]}
      />
      {busyMs > 0 && (
        <>
          <h3>Busy with</h3>
          <Properties
            items={[...byActivity]
              .sort((a, b) => b[1] - a[1])
              .slice(0, 3)
              .map(([name, ms]) => [name, percent(ms / busyMs)])}
          />
        </>
      )}
      {shard.hottest.length > 0 && (
        <>
          <h3>Busiest partitions</h3>
          <Properties
            items={shard.hottest
              .slice(0, 3)
              .map((it) => [
                `${it.topic}:${it.partition}`,
                byteRate(it.rates.bytes_in + it.rates.bytes_out),
              ])}
          />
        </>
      )}
    </div>
  );
}

function Reassignments({ denial }: { denial?: string }) {
  const { data } = usePoll<ReassignmentList>("/reassignments");
  const command = useCli()("cluster", "reassign", "--cancel");
  const cancel = () => call("DELETE", "/reassignments").then(() => "Cancelled the reassignments.");
  if (!data?.total) return null;
  return (
    <Card
      title={`${plural(data.total, "reassignment")} in progress`}
      aside={
        <>
          <span class="grow" />
          <Action label="Cancel all" denial={denial}>
            {(close) => (
              <Change
                title="Cancel all reassignments"
                verb="Cancel reassignments"
                isDestructive
                command={command}
                run={cancel}
                close={close}
              >
                <p>
                  {plural(data.total, "partition")} return to their previous replicas. The data
                  copied so far is discarded.
                </p>
              </Change>
            )}
          </Action>
        </>
      }
    >
      <Table<Reassignment>
        rows={data.reassignments.slice(0, 50)}
        id={(it) => `${it.topic} ${it.partition}`}
        columns={[
          { name: "Partition", cell: (it) => `${it.topic}:${it.partition}` },
          { name: "Adding", cell: (it) => it.adding.join(", ") || MISSING },
          { name: "Removing", cell: (it) => it.removing.join(", ") || MISSING },
          { name: "Blocked by", class: "prose warning", cell: (it) => it.blocked },
          {
            name: "Copied",
            class: "number",
            cell: (it) => (
              <Meter share={it.copied_bytes / it.total_bytes}>
                {bytes(it.copied_bytes)} of {bytes(it.total_bytes)}
              </Meter>
            ),
          },
        ]}
      />
    </Card>
  );
}

function Reassign({ brokers, close }: Closable & { brokers: Row[] }) {
  const [form, bind] = useForm({ drain: "", factor: "", topic: "" });
  const goal = { drain: form.drain, replication_factor: form.factor, topic: form.topic };
  const resource = `/reassignments/plan${query(goal)}`;
  const plan = usePoll<ReassignmentPlan>(resource, 0);
  const moves = plan.data?.moves ?? [];
  const command = useCli()(
    "cluster",
    "reassign",
    !!form.drain && ["--drain", form.drain],
    !!form.factor && ["--replication-factor", form.factor],
    !!form.topic && ["--topic", form.topic],
  );
  const run = () =>
    call("POST", "/reassignments", { moves, unpin: plan.data?.unpin }).then(
      () => `Started ${plural(moves.length, "move")}.`,
    );
  return (
    <Change
      title="Reassign partitions"
      verb="Start"
      isBlocked={moves.length === 0 || plan.resource !== resource}
      command={command}
      run={run}
      close={close}
    >
      <div class="fields">
        <Field
          label="Goal"
          choices={[
            ["", "Balance the brokers"],
            ...brokers.map((it): [string, string] => [
              String(it.status.id),
              `Drain broker ${it.status.id}`,
            ]),
          ]}
          {...bind("drain")}
        />
        <Field label="Replication factor" digits placeholder="Unchanged" {...bind("factor")} />
        <Field label="Topic" placeholder="All" {...bind("topic")} />
      </div>
      <Loaded poll={plan}>
        {() => (
          <>
            <Table
              rows={moves.slice(0, 200)}
              id={(it) => `${it.topic} ${it.partition}`}
              empty="Nothing needs to move."
              columns={[
                { name: "Partition", cell: (it) => `${it.topic}:${it.partition}` },
                { name: "From", cell: (it) => it.from.join(", ") },
                { name: "To", cell: (it) => it.to.join(", ") },
                { name: "To copy", class: "number", cell: (it) => bytes(it.bytes) },
              ]}
            />
            {moves.length > 0 && (
              <p>
                {plural(moves.length, "move")}, with{" "}
                {bytes(moves.reduce((sum, it) => sum + it.bytes, 0))} to copy.
              </p>
            )}
          </>
        )}
      </Loaded>
    </Change>
  );
}
