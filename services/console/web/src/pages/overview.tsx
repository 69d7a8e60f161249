// Overview: problems first, then traffic and brokers.

import { usePoll } from "../api";
import type { BrokerList, Overview as OverviewData, Problem } from "../api-types";
import { ProduceLatencyChart, RangePicker, ThroughputChart, useHistory } from "../components/chart";
import { Command, useCli } from "../components/forms";
import { Icon, type IconName } from "../components/icon";
import { Card, Loaded, PageHeader, Stats } from "../components/layout";
import { byteRate, count, rate, sentence } from "../format";
import type { HistoryField } from "../reports";
import { to } from "../router";
import { useSession } from "../session";
import { BrokerTable } from "./brokers";
import { Links } from "./links";
import { CreateTopic } from "./topics";

export function Overview() {
  const poll = usePoll<OverviewData>("/overview");
  const brokers = usePoll<BrokerList>("/brokers", 5000);
  const { is_corelog } = useSession();
  const history = useHistory({});
  const current = (field: HistoryField) => {
    const last = history?.points.slice(-11, -1) ?? [];
    return history && last.reduce((sum, it) => sum + (it[field] ?? 0), 0) / (last.length || 1);
  };
  return (
    <>
      <PageHeader title="Overview">{is_corelog && <RangePicker />}</PageHeader>
      <Loaded poll={poll}>
        {(data) => (
          <>
            <Problems problems={data.problems} />
            {data.topics === 0 && <FirstRecord />}
            <Stats
              items={[
                [
                  "Brokers up",
                  <a href="#/brokers">
                    {data.brokers_up} of {data.brokers}
                  </a>,
                ],
                ["Topics", <a href="#/topics">{count(data.topics)}</a>],
                ["Groups", <a href="#/groups">{count(data.groups)}</a>],
                is_corelog && ["Records in", rate(current("records_in"))],
                is_corelog && ["Bytes in", byteRate(current("bytes_in"))],
                is_corelog && ["Bytes out", byteRate(current("bytes_out"))],
              ]}
            />
            {is_corelog ? (
              <div class="columns">
                <ThroughputChart history={history} />
                <ProduceLatencyChart history={history} />
              </div>
            ) : (
              <p class="muted">
                Traffic, latency and warnings about lagging groups need Corelog brokers.
              </p>
            )}
            {is_corelog && brokers.data && <Links />}
            {brokers.data && (
              <Card title="Brokers">
                <BrokerTable brokers={brokers.data.brokers} />
              </Card>
            )}
          </>
        )}
      </Loaded>
    </>
  );
}

function target({ kind, subject }: Problem): [string, string] {
  if (kind === "more_groups_behind") return ["View groups", "#/groups"];
  if (kind.startsWith("group_")) return ["View group", to.group(subject!)];
  if (kind.endsWith("_transaction"))
    return [
      "View transactions",
      `#/transactions${kind.startsWith("hanging") ? "?hanging=true" : ""}`,
    ];
  if (kind === "tiering") return ["View topic", to.topic(subject!, { tab: "partitions" })];
  if (kind === "incident") return ["View incident", to.incident(subject!)];
  return ["View brokers", "#/brokers"];
}

function Problems({ problems }: { problems: Problem[] }) {
  return (
    <Card>
      {problems.every((it) => it.severity === "notice") && (
        <div class="problem">
          <Icon name="good" tone="good" />
          <div class="grow">
            <strong>The cluster is healthy.</strong>
            <p class="muted">Every partition is online and in sync.</p>
          </div>
        </div>
      )}
      {problems.map((problem) => {
        const [label, href] = target(problem);
        return (
          <div class="problem" key={problem.kind + (problem.subject ?? problem.message)}>
            <Icon
              name={problem.severity as IconName}
              tone={problem.severity === "notice" ? "muted" : problem.severity}
            />
            <div class="grow">
              <span class="hidden">{problem.severity}: </span>
              <strong>{sentence(problem.message)}</strong>
              {problem.remedy && <p class="muted">{sentence(problem.remedy)}</p>}
            </div>
            <a href={href}>{label}</a>
          </div>
        );
      })}
    </Card>
  );
}

function FirstRecord() {
  const cli = useCli();
  return (
    <Card
      title="Send your first record"
      aside={
        <>
          <span class="grow" />
          <CreateTopic />
        </>
      }
    >
      <div class="body stack">
        <p class="muted">
          This cluster has no topics yet. Create one here, point any Kafka client at it, or run
          these commands. For sample data, restart with <code>corelog dev --demo</code>.
        </p>
        <Command
          text={`${cli("topic", "create", "orders")}\necho '{"id": 1}' | ${cli("produce", "orders")}\n${cli("consume", "orders", "--exit")}`}
        />
      </div>
    </Card>
  );
}
