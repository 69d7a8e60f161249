// The list of topics, and one topic with its records, partitions and settings.

import { useState } from "preact/hooks";
import { call, path, query, usePoll } from "../api";
import type {
  DeletedTopic,
  DeletedTopicList,
  PartitionRow,
  TopicDetail,
  TopicList,
  TopicRow,
} from "../api-types";
import { HistoryChart, ThroughputChart, useHistory } from "../components/chart";
import { Action, Change, Check, type Closable, Field, useCli, useForm } from "../components/forms";
import {
  Badge,
  Card,
  Empty,
  Link,
  Loaded,
  Meter,
  Names,
  Notice,
  PageHeader,
  Properties,
  Stats,
  Tabs,
  currentTab,
} from "../components/layout";
import { Settings } from "../components/settings";
import { List, Pager, Table, pageOf, useList } from "../components/table";
import {
  MISSING,
  byteRate,
  bytes,
  count,
  pairs,
  plural,
  rate,
  recent,
  seconds,
  visible,
  zone,
} from "../format";
import { go, param, setParams, to } from "../router";
import { lacks, useMayInspect, useSession } from "../session";
import { IcebergTables } from "./iceberg";
import { RecordBrowser } from "./records";

function retention({ cleanup_policy, retention_ms }: TopicRow): string {
  if (cleanup_policy === "compact") return "compacted";
  return retention_ms === null
    ? MISSING
    : retention_ms === "-1"
      ? "forever"
      : seconds(Number(retention_ms) / 1000);
}

function Condition({ topic }: { topic: TopicRow }) {
  return (
    <>
      {topic.offline_partitions > 0 && (
        <Badge tone="critical">{topic.offline_partitions} offline</Badge>
      )}
      {topic.under_replicated_partitions > 0 && (
        <Badge tone="warning">{topic.under_replicated_partitions} under-replicated</Badge>
      )}
      {topic.is_internal && <Badge>internal</Badge>}
    </>
  );
}

export function Topics() {
  const poll = useList<TopicList>("/topics", { internal: param("internal") });
  return (
    <>
      <PageHeader title="Topics">
        <CreateTopic />
      </PageHeader>
      <List
        poll={poll}
        noun="topics"
        rows={(data) => data.topics}
        id={(it) => it.name}
        open={(it) => go(to.topic(it.name))}
        tools={
          <Check
            label="Show internal topics"
            checked={!!param("internal")}
            set={(internal) => setParams({ internal, offset: null })}
          />
        }
        empty={
          <Empty icon="topics" title="No topics yet">
            <p>A topic is a named log of records. Create one, or let a producer create it.</p>
          </Empty>
        }
        columns={[
          {
            name: "Topic",
            sort: "name",
            cell: (it) => (
              <>
                <Link href={to.topic(it.name)} name={it.name} />
                <Condition topic={it} />
              </>
            ),
          },
          {
            name: "Partitions",
            class: "number",
            sort: "partitions",
            cell: (it) => count(it.partitions),
          },
          { name: "Replicas", class: "number", cell: (it) => it.replication_factor },
          { name: "Size", class: "number", sort: "size_bytes", cell: (it) => bytes(it.size_bytes) },
          {
            name: "In",
            class: "number",
            sort: "bytes_in_per_second",
            cell: (it) => byteRate(it.bytes_in_per_second),
          },
          {
            name: "Out",
            class: "number",
            sort: "bytes_out_per_second",
            cell: (it) => byteRate(it.bytes_out_per_second),
          },
          { name: "Retention", class: "number", cell: retention },
          {
            name: "Producers",
            class: "narrow",
            cell: (it) => <Names names={it.producers} href={to.client} most={1} />,
          },
          {
            name: "Groups",
            class: "narrow",
            cell: (it) => <Names names={it.groups} href={to.group} most={1} />,
          },
        ]}
      />
      {useMayInspect() && <DeletedTopics />}
    </>
  );
}

function DeletedTopics() {
  const poll = usePoll<DeletedTopicList>("/deleted-topics", 15_000);
  if (!poll.data?.topics.length) return null;
  return (
    <Card title="Recently deleted">
      <Table
        rows={poll.data.topics}
        id={(it) => it.id}
        columns={[
          { name: "Topic", class: "fill", cell: (it) => it.name },
          { name: "Partitions", class: "number", cell: (it) => count(it.partitions) },
          {
            name: `Deleted (${zone})`,
            class: "number",
            cell: (it) => recent(it.deleted_ms).slice(0, -4),
          },
          {
            name: "Restorable for",
            class: "number",
            cell: (it) => seconds((it.expires_ms - Date.now()) / 1000),
          },
          {
            name: "(Actions)",
            class: "number",
            cell: (it) => (
              <Action label="Restore" class="quiet">
                {(close) => <Restore topic={it} close={close} />}
              </Action>
            ),
          },
        ]}
      />
    </Card>
  );
}

function Restore({ topic, close }: Closable & { topic: DeletedTopic }) {
  const [name, setName] = useState(topic.name);
  const run = async () => {
    await call("POST", path`/deleted-topics/${topic.name}/restore`, { id: topic.id, name });
    return `Restored ${name}.`;
  };
  return (
    <Change
      title={`Restore ${topic.name}`}
      verb="Restore"
      run={run}
      close={close}
      command={useCli()(
        "topic",
        "restore",
        topic.name,
        `--id=${topic.id}`,
        name !== topic.name && ["--as", name],
      )}
    >
      <Field
        label="Name"
        required
        value={name}
        set={setName}
        hint="The records and settings return. The offsets of groups do not."
      />
    </Change>
  );
}

export function CreateTopic() {
  return (
    <Action label="Create topic" icon="plus" class="primary">
      {(close) => <Create close={close} />}
    </Action>
  );
}

function Create({ close }: Closable) {
  const [form, bind] = useForm({ name: "", partitions: "", replicas: "", settings: "" });
  const configs = pairs(form.settings);
  const run = async () => {
    await call("POST", "/topics", {
      name: form.name,
      partitions: form.partitions ? Number(form.partitions) : null,
      replication_factor: form.replicas ? Number(form.replicas) : null,
      configs: Object.fromEntries(configs),
    });
    go(to.topic(form.name));
    return `Created ${form.name}.`;
  };
  const command = useCli()(
    "topic",
    "create",
    form.name || "NAME",
    !!form.partitions && ["--partitions", form.partitions],
    !!form.replicas && ["--replication-factor", form.replicas],
    configs.map((it) => ["--set", it.join("=")]),
  );
  return (
    <Change title="Create a topic" verb="Create" command={command} run={run} close={close}>
      <Field label="Name" required placeholder="orders" {...bind("name")} />
      <div class="fields">
        <Field label="Partitions" digits placeholder="Cluster default" {...bind("partitions")} />
        <Field
          label="Replication factor"
          digits
          placeholder="Cluster default"
          {...bind("replicas")}
        />
      </div>
      <Field
        label="Settings"
        lines={2}
        placeholder="retention.ms=7d"
        hint="Optional. One NAME=VALUE on each line."
        {...bind("settings")}
      />
    </Change>
  );
}

const remoteSize = (size: number): [string, string] => ["Remote size", bytes(size)];

const TABS = ["Records", "Partitions", "Settings"];

export function Topic({ name }: { name: string }) {
  const poll = usePoll<TopicDetail>(path`/topics/${name}`);
  const mayInspect = useMayInspect();
  const hasTable = poll.data?.configs.some((it) => it.name === "iceberg.enable");
  const tabs = hasTable ? [...TABS, "Iceberg"] : TABS;
  const [tab, data, onCluster] = [currentTab(tabs), poll.data, useSession().operations];
  const denial = (operation: string) => lacks(data?.operations ?? [], operation, "this topic");
  return (
    <>
      <PageHeader parent="Topics" title={name} badge={data && <Condition topic={data.topic} />}>
        {data && (
          <>
            <Action label="Add partitions" denial={denial("alter")}>
              {(close) => <Grow topic={data.topic} close={close} />}
            </Action>
            <Action label="Delete records" denial={denial("delete")}>
              {(close) => <DeleteRecords detail={data} close={close} />}
            </Action>
            <Action
              label="Delete topic"
              denial={onCluster.includes("alter") ? undefined : denial("delete")}
            >
              {(close) => <Delete topic={data.topic} close={close} />}
            </Action>
          </>
        )}
      </PageHeader>
      <Loaded poll={poll}>
        {(data) => (
          <>
            <Stats
              items={[
                [
                  "Partitions",
                  `${count(data.topic.partitions)} × ${plural(data.topic.replication_factor, "replica")}`,
                ],
                [data.tier ? "Local size" : "Size", bytes(data.topic.size_bytes)],
                ...(data.tier ? [remoteSize(data.tier.remote_bytes)] : []),
                [
                  "Offsets",
                  <span title="End offsets minus start offsets. Compaction and transactions make this more than the number of records.">
                    {count(data.topic.offsets)}
                  </span>,
                ],
                ["Records in", rate(data.topic.records_in_per_second)],
                ["Retention", retention(data.topic)],
              ]}
            />
            {mayInspect && (
              <div class="row wrap muted">
                Producers: <Names names={data.topic.producers} href={to.client} most={5} />
                <span aria-hidden="true">·</span>
                Groups: <Names names={data.topic.groups} href={to.group} most={5} />
              </div>
            )}
            {data.tier?.last_error && (
              <Notice tone="warning">Tiered storage fails: {visible(data.tier.last_error)}</Notice>
            )}
            <Tabs tabs={tabs} />
            {tab === "Iceberg" && <IcebergTables topic={name} />}
            {tab === "Records" && <RecordBrowser detail={data} />}
            {tab === "Partitions" && <Partitions detail={data} />}
            {tab === "Settings" && (
              <Settings
                kind="topic"
                name={name}
                settings={data.configs}
                denial={denial("alter-configs")}
              />
            )}
          </>
        )}
      </Loaded>
    </>
  );
}

function Traffic({ topic }: { topic: string }) {
  const history = useHistory({ topic });
  return (
    <div class="columns">
      <ThroughputChart history={history} isSparse />
      <HistoryChart
        title="Records"
        history={history}
        fields={[["records_in", "In"]]}
        format={rate}
        isSparse
      />
    </div>
  );
}

const offsets = (it: PartitionRow) => BigInt(it.end_offset ?? 0) - BigInt(it.start_offset ?? 0);

function Partitions({ detail: { topic, partitions, tier } }: { detail: TopicDetail }) {
  const largest = partitions.reduce((most, it) => Math.max(most, it.size_bytes ?? 0), 0);
  const skew = (largest * partitions.length) / (topic.size_bytes || Infinity);
  const missing = (it: PartitionRow) => it.replicas.filter((id) => !it.in_sync.includes(id));
  return (
    <>
      {useMayInspect() && <Traffic topic={topic.name} />}
      {tier && (
        <Card title="Tiered storage">
          <div class="body">
            <Properties
              items={[
                ["Object store", tier.object_storage ?? "not configured"],
                [
                  "Remote",
                  `${bytes(tier.remote_bytes)} in ${plural(tier.remote_segments, "segment")}`,
                ],
                ["Local", bytes(tier.local_bytes)],
                ["Waiting for upload", bytes(tier.upload_lag_bytes)],
              ]}
            />
          </div>
        </Card>
      )}
      <Card
        title="Partitions"
        aside={
          partitions.length > 1 &&
          skew > 0 && (
            <span class="muted">The largest has {skew.toFixed(1)} times the average size.</span>
          )
        }
      >
        <Table
          rows={pageOf(partitions)}
          id={(it) => it.partition}
          columns={[
            {
              name: "Partition",
              cell: (it) => (
                <a href={to.topic(topic.name) + query({ partition: String(it.partition) })}>
                  {it.partition}
                </a>
              ),
            },
            {
              name: "Leader",
              cell: (it) =>
                it.leader === null ? (
                  <Badge tone="critical">offline</Badge>
                ) : (
                  <a href={to.broker(it.leader)}>Broker {it.leader}</a>
                ),
            },
            {
              name: "Replicas",
              cell: (it) => (
                <>
                  {it.replicas.join(", ")}{" "}
                  {missing(it).length > 0 && (
                    <Badge tone="warning">{missing(it).join(", ")} out of sync</Badge>
                  )}
                </>
              ),
            },
            { name: "Start offset", class: "number", cell: (it) => count(it.start_offset) },
            { name: "End offset", class: "number", cell: (it) => count(it.end_offset) },
            { name: "In", class: "number", cell: (it) => byteRate(it.bytes_in_per_second) },
            {
              name: "Size",
              class: "number",
              cell: (it) => (
                <Meter share={(it.size_bytes ?? 0) / largest}>{bytes(it.size_bytes)}</Meter>
              ),
            },
          ]}
        />
        <Pager total={partitions.length} />
      </Card>
    </>
  );
}

function Grow({ topic, close }: Closable & { topic: TopicRow }) {
  const [total, setTotal] = useState(String(topic.partitions + 1));
  const run = async () => {
    await call("PATCH", path`/topics/${topic.name}`, { partitions: Number(total) });
    return `${topic.name} has ${total} partitions.`;
  };
  return (
    <Change
      title={`Add partitions to ${topic.name}`}
      verb="Add partitions"
      run={run}
      close={close}
      command={useCli()("topic", "alter", topic.name, "--partitions", total)}
    >
      <Field
        label="New number of partitions"
        digits
        required
        value={total}
        set={setTotal}
        hint={`The topic has ${topic.partitions}. The number can never be reduced.`}
      />
      <Notice tone="warning">
        Most keys will map to another partition, so a key's new records can be read before its old
        ones.
      </Notice>
    </Change>
  );
}

function DeleteRecords({ detail, close }: Closable & { detail: TopicDetail }) {
  const [form, bind] = useForm({ partition: "", before: "" });
  // The end offsets of the preview, so that records that arrive later are kept.
  const [available] = useState(detail.partitions.filter((it) => it.end_offset !== null));
  const { name } = detail.topic;
  const selected = available
    .filter((it) => !form.partition || String(it.partition) === form.partition)
    .map((it) => {
      const isBelowEnd = /^\d+$/.test(form.before) && BigInt(form.before) < BigInt(it.end_offset!);
      return { ...it, end_offset: isBelowEnd ? form.before : it.end_offset };
    })
    .filter((it) => offsets(it) > 0);
  const body = {
    partitions: selected.map((it) => ({ partition: it.partition, before: it.end_offset })),
  };
  const resource = path`/topics/${name}/delete-records`;
  const run = () => call("POST", resource, body).then(() => "Deleted the records.");
  return (
    <Change
      title={`Delete records of ${name}`}
      verb="Delete records"
      confirm={name}
      isBlocked={selected.length === 0}
      command={useCli()(
        "topic",
        "delete-records",
        name,
        !!form.partition && ["--partition", form.partition],
        form.before ? ["--before-offset", form.before] : "--all",
      )}
      run={run}
      close={close}
    >
      <div class="fields">
        <Field
          label="Partition"
          choices={[["", "All"], ...available.map((it) => String(it.partition))]}
          {...bind("partition")}
        />
        <Field label="Below offset" digits placeholder="All current records" {...bind("before")} />
      </div>
      <Notice tone="warning">
        This deletes{" "}
        {plural(
          selected.reduce((sum, it) => sum + offsets(it), 0n),
          "offset",
        )}{" "}
        in {plural(selected.length, "partition")}. It cannot be undone.
      </Notice>
    </Change>
  );
}

function Delete({ topic, close }: Closable & { topic: TopicRow }) {
  const run = async () => {
    await call("DELETE", path`/topics/${topic.name}`);
    go("#/topics");
    return `Deleted ${topic.name}.`;
  };
  return (
    <Change
      title={`Delete ${topic.name}`}
      verb="Delete"
      confirm={topic.name}
      command={useCli()("topic", "delete", topic.name)}
      run={run}
      close={close}
    >
      <Notice tone="warning">
        This deletes {plural(topic.partitions, "partition")} with{" "}
        {plural(topic.offsets ?? 0, "offset")}.{" "}
        {useMayInspect() &&
          ` The topic has ${plural(topic.producers.length, "connected producer")} and ${plural(topic.groups.length, "group")}.`}
      </Notice>
    </Change>
  );
}
