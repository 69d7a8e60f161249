// Queues: share groups, with their records in flight and their dead letters.

import { path, usePoll } from "../api";
import type { GroupDetail, GroupList, GroupPartition } from "../api-types";
import { Command, useCli } from "../components/forms";
import {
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
import { count, millis, seconds } from "../format";
import { go, to } from "../router";
import { useMayInspect } from "../session";
import { Behind, GroupActions, GroupTab, State, Trend, partitionLink } from "./groups";
import { RecordTable } from "./records";
import { useScan } from "./records/scan";

export function Queues() {
  const poll = useList<GroupList>("/groups", { type: "share" });
  const example = useCli()("consume", "jobs", "--share", "workers");
  return (
    <>
      <PageHeader title="Queues" />
      <List
        poll={poll}
        noun="queues"
        rows={(data) => data.groups}
        id={(it) => it.group}
        open={(it) => go(to.queue(it.group))}
        empty={
          <Empty icon="queues" title="No queues yet">
            <p>
              A share group works on a topic as a queue: each record goes to one member, which
              acknowledges it.
            </p>
            <Command text={example} />
          </Empty>
        }
        columns={[
          {
            name: "Share group",
            sort: "name",
            cell: (it) => <Link href={to.queue(it.group)} name={it.group} />,
          },
          { name: "State", cell: (it) => <State state={it.state} /> },
          { name: "Topics", cell: (it) => <Names names={it.topics} href={to.topic} /> },
          { name: "Members", class: "number", sort: "members", cell: (it) => count(it.members) },
          { name: "Unfinished", class: "number", sort: "lag", cell: (it) => count(it.lag) },
          {
            name: "Oldest unfinished",
            class: "number",
            sort: "lag_seconds",
            cell: (it) => <Behind row={it} />,
          },
        ]}
      />
    </>
  );
}

const TABS = ["Dead letters", "Partitions", "Members", "Rebalances", "Settings"];

const waiting = (it: GroupPartition) =>
  Math.max(0, Number(it.lag) - (it.acquired ?? 0) - (it.archiving ?? 0));

export function Queue({ name }: { name: string }) {
  const poll = usePoll<GroupDetail>(path`/groups/${name}`);
  const [tab, mayInspect] = [currentTab(TABS), useMayInspect()];
  const sum = (value: (it: GroupPartition) => number | null) =>
    count(poll.data?.partitions.reduce((sum, it) => sum + (value(it) ?? 0), 0));
  const setting = (name: string) => poll.data?.configs.find((it) => it.name === name)?.value;
  return (
    <>
      <PageHeader
        parent="Queues"
        title={name}
        badge={poll.data && <State state={poll.data.group.state} />}
      >
        {poll.data && <GroupActions detail={poll.data} />}
      </PageHeader>
      <Loaded poll={poll}>
        {(data) => (
          <>
            <Stats
              items={[
                ["Available or delayed", sum(waiting)],
                ["Acquired", sum((it) => it.acquired)],
                [
                  "Oldest unfinished",
                  data.group.is_caught_up ? "none" : seconds(data.group.lag_seconds),
                ],
                ["Members", count(data.group.members)],
                ["Delivery limit", count(setting("share.delivery.count.limit"))],
              ]}
            />
            {mayInspect && <Trend detail={data} />}
            <Tabs tabs={TABS} />
            {tab === "Dead letters" ? (
              <DeadLetters group={name} topic={setting("errors.deadletterqueue.topic.name")} />
            ) : tab === "Partitions" ? (
              <Partitions partitions={data.partitions} />
            ) : (
              <GroupTab tab={tab} detail={data} />
            )}
          </>
        )}
      </Loaded>
    </>
  );
}

function Partitions({ partitions }: { partitions: GroupPartition[] }) {
  return (
    <Card>
      <Table
        rows={pageOf(partitions)}
        id={(it) => `${it.topic} ${it.partition}`}
        empty="The group has not read any partition yet."
        columns={[
          { name: "Topic", cell: partitionLink },
          { name: "Partition", class: "number", cell: (it) => it.partition },
          { name: "Start", class: "number", cell: (it) => count(it.committed) },
          { name: "End", class: "number", cell: (it) => count(it.end) },
          { name: "Available or delayed", class: "number", cell: (it) => count(waiting(it)) },
          { name: "Acquired", class: "number", cell: (it) => count(it.acquired) },
          { name: "Oldest lock", class: "number", cell: (it) => millis(it.acquired_for_ms) },
          { name: "Going to the DLQ", class: "number", cell: (it) => count(it.archiving) },
          { name: "Oldest unfinished", class: "number", cell: (it) => <Behind row={it} /> },
        ]}
      />
      <Pager total={partitions.length} />
    </Card>
  );
}

function DeadLetters({ group, topic }: { group: string; topic?: string | null }) {
  const scan = useScan(topic || null, { from: "end", header: `__dlq.errors.group=${group}` }, true);
  const command = useCli()(
    "group",
    "alter",
    group,
    "--set",
    "errors.deadletterqueue.topic.name=dlq.NAME",
    "--set",
    "errors.deadletterqueue.copy.record.enable=true",
  );
  if (!topic)
    return (
      <Card>
        <Empty icon="queues" title="No dead-letter topic">
          <p>
            Records that are rejected or reach the delivery limit are dropped. To keep them, create
            a topic with errors.deadletterqueue.group.enable=true and run:
          </p>
          <Command text={command} />
        </Empty>
      </Card>
    );
  return (
    <Card
      title="Dead letters"
      aside={
        <span class="muted names">
          in <Link href={to.topic(topic)} name={topic} />
        </span>
      }
    >
      <RecordTable
        topic={topic}
        scan={scan}
        isLive
        empty={<Empty icon="good" title="No dead letters" />}
      />
    </Card>
  );
}
