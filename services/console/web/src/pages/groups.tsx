// Groups of all four kinds: lag, members, rebalances and offset resets.

import { call, path, usePoll } from "../api";
import type { GroupDetail, GroupList, GroupPartition, GroupRow, ResetPlan } from "../api-types";
import { HistoryChart, useHistory } from "../components/chart";
import { Action, Change, type Closable, Field, Select, useCli, useForm } from "../components/forms";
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
  Stats,
  Tabs,
  currentTab,
} from "../components/layout";
import { Settings } from "../components/settings";
import { List, Pager, Table, pageOf, useList } from "../components/table";
import {
  MISSING,
  compact,
  count,
  dateTime,
  millis,
  plural,
  recent,
  seconds,
  visible,
  zone,
} from "../format";
import type { LagFinding, Rebalance } from "../reports";
import { go, param, setParams, to } from "../router";
import { lacks, useMayInspect } from "../session";

const BEHIND_SECONDS = 60;

export function Behind({ row }: { row: GroupRow | GroupPartition }) {
  if (row.is_caught_up) return <span class="muted">caught up</span>;
  return row.lag_seconds! >= BEHIND_SECONDS ? (
    <Badge tone="warning">{seconds(row.lag_seconds)}</Badge>
  ) : (
    <>{row.lag_seconds !== null && row.lag_seconds < 1 ? "< 1 s" : seconds(row.lag_seconds)}</>
  );
}

export const State = ({ state }: { state: string }) => (
  <Badge tone={state === "Stable" ? "good" : state === "Empty" ? undefined : "accent"}>
    {state}
  </Badge>
);

export function Groups() {
  const defaultSort = useMayInspect() ? "-lag" : "name";
  const poll = useList<GroupList>("/groups", { type: param("type"), sort: defaultSort });
  const href = (it: GroupRow) => (it.type === "share" ? to.queue : to.group)(it.group);
  return (
    <>
      <PageHeader title="Groups" />
      <List
        poll={poll}
        noun="groups"
        rows={(data) => data.groups}
        id={(it) => it.group}
        defaultSort={defaultSort}
        open={(it) => go(href(it))}
        tools={
          <Select
            label="Type"
            choices={[["", "All types"], "classic", "consumer", "share", "streams"]}
            value={param("type")}
            set={(type) => setParams({ type, offset: null })}
          />
        }
        empty={
          <Empty icon="groups" title="No groups yet">
            <p>A group appears when a consumer subscribes to a topic with a group id.</p>
          </Empty>
        }
        columns={[
          { name: "Group", sort: "name", cell: (it) => <Link href={href(it)} name={it.group} /> },
          { name: "Type", cell: (it) => it.type },
          { name: "State", cell: (it) => <State state={it.state} /> },
          { name: "Topics", cell: (it) => <Names names={it.topics} href={to.topic} /> },
          { name: "Members", class: "number", sort: "members", cell: (it) => count(it.members) },
          { name: "Lag (offsets)", class: "number", sort: "lag", cell: (it) => count(it.lag) },
          {
            name: "Time behind",
            class: "number",
            sort: "lag_seconds",
            cell: (it: GroupRow) => <Behind row={it} />,
            hint: "The estimated age of the oldest unread record",
          },
        ]}
      />
    </>
  );
}

export function GroupActions({ detail }: { detail: GroupDetail }) {
  const denial = (operation: string) => lacks(detail.operations, operation, "this group");
  return (
    <>
      <Action label="Reset offsets" denial={denial("read")}>
        {(close) => <Reset detail={detail} close={close} />}
      </Action>
      {detail.group.topics.length > 0 && (
        <Action label="Delete offsets" denial={denial("delete")}>
          {(close) => <DeleteOffsets detail={detail} close={close} />}
        </Action>
      )}
      <Action label="Delete group" denial={denial("delete")}>
        {(close) => <Delete detail={detail} close={close} />}
      </Action>
    </>
  );
}

const TABS = ["Partitions", "Members", "Rebalances", "Settings"];

export function Group({ name }: { name: string }) {
  const poll = usePoll<GroupDetail>(path`/groups/${name}`);
  const group = poll.data?.group;
  if (group?.type === "share") location.replace(to.queue(name));
  const mayInspect = useMayInspect();
  return (
    <>
      <PageHeader
        parent="Groups"
        title={name}
        badge={
          group && (
            <>
              <State state={group.state} />
              <Badge>{group.type}</Badge>
            </>
          )
        }
      >
        {poll.data && <GroupActions detail={poll.data} />}
      </PageHeader>
      <Loaded poll={poll}>
        {(data) => (
          <>
            <Stats
              items={[
                ["Lag (offsets)", count(data.group.lag)],
                [
                  "Time behind",
                  <span title="From the producer's timestamp of the oldest unread record">
                    {data.group.is_caught_up ? "caught up" : seconds(data.group.lag_seconds)}
                  </span>,
                ],
                ["Members", count(data.group.members)],
                ["Topics", <Names names={data.group.topics} href={to.topic} most={1} />],
              ]}
            />
            {mayInspect ? <Trend detail={data} /> : <Diagnosis detail={data} />}
            <Tabs tabs={TABS} />
            {currentTab(TABS) === "Partitions" ? (
              <Partitions detail={data} />
            ) : (
              <GroupTab tab={currentTab(TABS)} detail={data} />
            )}
          </>
        )}
      </Loaded>
    </>
  );
}

export function Trend({ detail }: { detail: GroupDetail }) {
  const history = useHistory({ group: detail.group.group });
  return (
    <>
      <Diagnosis detail={detail} />
      <div class="columns">
        <HistoryChart
          title="Lag"
          history={history}
          fields={[["lag", "Offsets"]]}
          format={compact}
          isSparse
        />
        <HistoryChart
          title="Time behind"
          history={history}
          fields={[["lag_seconds", "Estimate"]]}
          format={seconds}
          isSparse
        />
      </div>
    </>
  );
}

/** Says why the group is behind. */
function Diagnosis({ detail: { group, partitions, causes } }: { detail: GroupDetail }) {
  const lost = partitions.reduce((sum, it) => sum + BigInt(it.deleted), 0n);
  const firstUnread = ({ topic, partition }: LagFinding) => {
    const offset = partitions.find(
      (it) => it.topic === topic && it.partition === partition,
    )?.committed;
    return to.topic(topic, { partition: String(partition), from: `offset:${offset ?? 0}` });
  };
  return (
    <>
      {lost > 0n && (
        <Notice tone="critical">
          {plural(lost, "offset")} were deleted before this group read them.
        </Notice>
      )}
      {group.type === "share" && group.members === 0 && Number(group.lag) > 0 && (
        <Notice tone="warning">
          <b>The group has no members.</b>
        </Notice>
      )}
      {causes.map((it: LagFinding) => (
        <Notice key={it.cause} tone={it.remedy ? "warning" : undefined}>
          <b>{it.summary}</b> {visible(it.evidence)} {it.remedy}{" "}
          {["stuck_partition", "not_committing", "not_fetching"].includes(it.cause) && (
            <a href={firstUnread(it)}>View the first uncommitted record</a>
          )}
          {it.cause === "open_transaction" && <a href="#/transactions">View transactions</a>}
        </Notice>
      ))}
    </>
  );
}

export const partitionLink = (it: GroupPartition) => (
  <Link
    href={to.topic(it.topic, {
      partition: String(it.partition),
      from: `offset:${it.committed ?? 0}`,
    })}
    name={it.topic}
  />
);

function Partitions({ detail: { partitions, members } }: { detail: GroupDetail }) {
  const most = partitions.reduce((most, it) => Math.max(most, Number(it.lag)), 0);
  const owner = (it: GroupPartition) =>
    members.find((member) => member.member === it.member)?.client_id;
  return (
    <Card>
      <Table
        rows={pageOf(partitions)}
        id={(it) => `${it.topic} ${it.partition}`}
        empty="The group has no offsets and no assigned partitions."
        columns={[
          { name: "Topic", cell: partitionLink },
          { name: "Partition", class: "number", cell: (it) => it.partition },
          {
            name: "Member",
            cell: (it) =>
              owner(it) === undefined ? (
                <span class="muted">none</span>
              ) : (
                <Link href={to.client(owner(it)!)} name={owner(it)!} />
              ),
          },
          { name: "Committed", class: "number", cell: (it) => count(it.committed) },
          { name: "End", class: "number", cell: (it) => count(it.end) },
          {
            name: "Lag",
            class: "number",
            cell: (it) => <Meter share={Number(it.lag) / most}>{count(it.lag)}</Meter>,
          },
          {
            name: "Time behind",
            class: "number",
            cell: (it: GroupPartition) => <Behind row={it} />,
            hint: "From the producer's timestamp of the oldest unread record",
          },
          {
            name: "Expires in",
            class: "number",
            cell: (it: GroupPartition) =>
              it.expires_at_ms ? seconds((it.expires_at_ms - Date.now()) / 1000) : MISSING,
            hint: "Until retention can delete the oldest unread record",
          },
        ]}
      />
      <Pager total={partitions.length} />
    </Card>
  );
}

/** The tabs that groups and queues have in common. */
export function GroupTab({ tab, detail }: { tab: string; detail: GroupDetail }) {
  if (tab === "Settings")
    return (
      <Settings
        kind="group"
        name={detail.group.group}
        settings={detail.configs}
        denial={lacks(detail.operations, "alter-configs", "this group")}
      />
    );
  if (tab === "Members") {
    return (
      <Card>
        <Table
          rows={pageOf(detail.members)}
          id={(it) => it.member}
          empty="No consumer of this group is running."
          columns={[
            {
              name: "Client",
              cell: (it) => <Link href={to.client(it.client_id)} name={it.client_id} />,
            },
            { name: "Host", cell: (it) => it.host },
            { name: "Member id", class: "mono", cell: (it) => it.instance_id ?? it.member },
            {
              name: "Partitions",
              class: "prose",
              cell: (it) =>
                Object.entries(it.partitions)
                  .map(([topic, all]) => `${topic}: ${all.join(", ")}`)
                  .join("; ") || "none",
            },
          ]}
        />
        <Pager total={detail.members.length} />
      </Card>
    );
  }
  return (
    <Card>
      <Table<Rebalance>
        rows={detail.rebalances}
        id={(it) => `${it.at_ms} ${it.generation}`}
        empty="No rebalance has been recorded since the group's broker started."
        columns={[
          { name: `Time (${zone})`, cell: (it) => recent(it.at_ms) },
          { name: "Cause", cell: (it) => it.cause },
          {
            name: "Caused by",
            class: "fill",
            cell: (it) =>
              it.client_id === null ? (
                MISSING
              ) : (
                <Link href={to.client(it.client_id)} name={it.client_id} />
              ),
          },
          { name: "Generation", class: "number", cell: (it) => it.generation },
          { name: "Members after", class: "number", cell: (it) => it.members },
          {
            name: "Duration",
            class: "number",
            cell: (it) => (it.duration_ms === null ? "in progress" : millis(it.duration_ms)),
          },
        ]}
      />
    </Card>
  );
}

function ActiveMembers({ detail: { members } }: { detail: GroupDetail }) {
  if (members.length === 0) return null;
  const names = members
    .slice(0, 10)
    .map((it) => `${it.client_id} at ${it.host}`)
    .join(", ");
  return (
    <Notice tone="warning">
      Stop the group's {plural(members.length, "member")} first: {visible(names)}
      {members.length > 10 ? " and others" : ""}.
    </Notice>
  );
}

function Reset({ detail, close }: Closable & { detail: GroupDetail }) {
  const { group, topics } = detail.group;
  const [form, bind] = useForm({
    topic: topics[0] ?? "",
    partition: "",
    kind: "earliest",
    number: "0",
    time: dateTime(Date.now() - 3_600_000)
      .slice(0, 16)
      .replace(" ", "T"),
  });
  const isAll = form.topic === "*";
  const time = Date.parse(form.time) || 0;
  const [target, ...flags] = {
    offset: [`offset:${form.number || 0}`, "--to", form.number],
    last: [`last:${form.number || 0}`, "--to", `-${form.number}`],
    time: [`time:${time}`, "--since", new Date(time).toISOString()],
  }[form.kind] ?? [form.kind, "--to", form.kind];
  const resource = path`/groups/${group}/reset`;
  const body = {
    topic: form.topic,
    partitions: form.partition && !isAll ? [Number(form.partition)] : [],
    to: target,
  };
  const preview = usePoll<ResetPlan>(form.topic ? JSON.stringify(body) : null, 0, (signal) =>
    call("POST", resource, { ...body, dry_run: true }, signal),
  );
  const command = useCli()(
    "group",
    "reset",
    group,
    isAll
      ? "--all-topics"
      : ["--topic", form.topic, !!form.partition && ["--partition", form.partition]],
    flags,
  );
  const run = () => call("POST", resource, body).then(() => `Reset the offsets of ${group}.`);
  return (
    <Change
      title={`Reset the offsets of ${group}`}
      verb="Reset"
      isDestructive
      isBlocked={preview.resource !== JSON.stringify(body) || detail.members.length > 0}
      command={command}
      run={run}
      close={close}
    >
      <ActiveMembers detail={detail} />
      <div class="fields">
        <Field
          label="Topic"
          choices={topics.length > 0 ? [...topics, ["*", "All topics"]] : undefined}
          {...bind("topic")}
        />
        {!isAll && <Field label="Partition" digits placeholder="All" {...bind("partition")} />}
      </div>
      <div class="fields">
        <Field
          label="Move to"
          choices={[
            ["earliest", "The oldest record"],
            ["latest", "The end"],
            ["time", "A time"],
            ["offset", "An offset"],
            ["last", "N offsets before the end"],
          ]}
          {...bind("kind")}
        />
        {form.kind === "time" && (
          <Field label={`Time (${zone})`} type="datetime-local" required {...bind("time")} />
        )}
        {["offset", "last"].includes(form.kind) && (
          <Field
            label={form.kind === "last" ? "N" : "Offset"}
            digits
            required
            {...bind("number")}
          />
        )}
      </div>
      {form.topic && (
        <Loaded poll={preview}>
          {(plan) => (
            <Table
              rows={plan.partitions}
              id={(it) => `${it.topic} ${it.partition}`}
              columns={[
                {
                  name: "Partition",
                  cell: (it) => (isAll ? `${it.topic}:${it.partition}` : it.partition),
                },
                { name: "Current", class: "number", cell: (it) => count(it.current) },
                { name: "New", class: "number", cell: (it) => count(it.new) },
                {
                  name: "Effect",
                  class: "number",
                  cell: (it) => {
                    const step = BigInt(it.new) - BigInt(it.current ?? it.new);
                    return step > 0
                      ? `skips ${count(step)}`
                      : step < 0
                        ? `reads ${count(-step)} again`
                        : MISSING;
                  },
                },
                {
                  name: "Lag after",
                  class: "number",
                  cell: (it) => count(BigInt(it.end) - BigInt(it.new)),
                },
              ]}
            />
          )}
        </Loaded>
      )}
    </Change>
  );
}

function DeleteOffsets({ detail, close }: Closable & { detail: GroupDetail }) {
  const { group, topics } = detail.group;
  const [{ topic }, bind] = useForm({
    topic: detail.partitions.find((it) => !it.member)?.topic ?? topics[0],
  });
  const run = () =>
    call("DELETE", path`/groups/${group}/offsets/${topic}`).then(
      () => `Deleted the offsets in ${topic}.`,
    );
  return (
    <Change
      title={`Delete offsets of ${group}`}
      verb="Delete"
      confirm={topic}
      command={useCli()("group", "delete-offsets", group, "--topic", topic)}
      run={run}
      close={close}
    >
      <Field label="Topic" choices={topics} {...bind("topic")} />
      <p>
        No member may subscribe to the topic. A consumer that subscribes later starts where its
        reset policy says.
      </p>
    </Change>
  );
}

function Delete({ detail, close }: Closable & { detail: GroupDetail }) {
  const { group } = detail.group;
  const run = async () => {
    await call("DELETE", path`/groups/${group}`);
    go("#/groups");
    return `Deleted ${group}.`;
  };
  return (
    <Change
      title={`Delete ${group}`}
      verb="Delete"
      confirm={group}
      isBlocked={detail.members.length > 0}
      command={useCli()("group", "delete", group)}
      run={run}
      close={close}
    >
      <ActiveMembers detail={detail} />
      <p>
        This deletes the group's offsets in {plural(detail.partitions.length, "partition")}. A
        consumer that joins later starts where its reset policy says.
      </p>
    </Change>
  );
}
