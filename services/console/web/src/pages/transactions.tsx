// Open transactions, and hanging ones.

import { call, path, usePoll } from "../api";
import type { HangingList, TransactionList } from "../api-types";
import { Action, Change, useCli } from "../components/forms";
import { Badge, Card, Empty, Link, Loaded, Names, Notice, PageHeader } from "../components/layout";
import { List, Table, useList } from "../components/table";
import { count, millis, plural } from "../format";
import { param, setParams, to } from "../router";

export function Transactions() {
  const poll = useList<TransactionList>("/transactions", { sort: "-age_ms" });
  const [cli, idle] = [useCli(), poll.data?.idle];
  return (
    <>
      <PageHeader title="Transactions">
        <button
          aria-pressed={!!param("hanging")}
          onClick={() => setParams({ hanging: !param("hanging") })}
        >
          Find hanging transactions
        </button>
      </PageHeader>
      {param("hanging") && <Hanging />}
      <List
        poll={poll}
        noun="open transactions"
        rows={(data) => data.transactions}
        id={(it) => it.id}
        defaultSort="-age_ms"
        empty={
          <Empty icon="transactions" title="No transaction is open">
            <p>
              {idle
                ? `The cluster has ${plural(idle, "idle transactional id")}.`
                : "An open transaction delays consumers that use read_committed. It appears here until it ends."}
            </p>
          </Empty>
        }
        columns={[
          { name: "Transactional id", sort: "name", cell: (it) => it.id },
          { name: "State", cell: (it) => <Badge tone="accent">{it.state}</Badge> },
          {
            name: "Open for",
            class: "number",
            sort: "age_ms",
            cell: (it) =>
              it.age_ms > 60_000 ? (
                <Badge tone="warning">{millis(it.age_ms)}</Badge>
              ) : (
                millis(it.age_ms)
              ),
          },
          { name: "Timeout", class: "number", cell: (it) => millis(it.timeout_ms) },
          { name: "Producer id", class: "number", cell: (it) => it.producer_id },
          {
            name: "Partitions",
            cell: (it) => (
              <Names
                names={it.partitions}
                href={(name) =>
                  to.topic(name.split(":")[0], { partition: name.split(":")[1], all: true })
                }
              />
            ),
          },
          {
            name: "Can delay",
            hint: "The groups that read these topics. They wait if they use read_committed.",
            cell: (it) => <Names names={it.groups} href={to.group} />,
          },
          {
            name: "(Actions)",
            class: "number",
            cell: (it) => (
              <Action label="Abort" class="quiet">
                {(close) => (
                  <Change
                    title={`Abort ${it.id}`}
                    verb="Abort"
                    isDestructive
                    command={cli("transaction", "abort", it.id)}
                    run={() =>
                      call("POST", path`/transactions/${it.id}/abort`, {}).then(
                        () => `Aborted ${it.id}.`,
                      )
                    }
                    close={close}
                  >
                    <Notice tone="warning">
                      The transaction's records in {plural(it.partitions.length, "partition")} are
                      discarded. Its producer is fenced and must be restarted.
                    </Notice>
                  </Change>
                )}
              </Action>
            ),
          },
        ]}
      />
    </>
  );
}

function Hanging() {
  const [poll, cli] = [usePoll<HangingList>("/hanging-transactions", 0), useCli()];
  return (
    <Loaded poll={poll}>
      {(data) => (
        <Card
          title="Hanging transactions"
          aside={
            <span class="muted">
              Open in a partition for over 15 minutes, and unknown to their transaction coordinator.
            </span>
          }
        >
          <Table
            rows={data.transactions}
            id={(it) => `${it.topic} ${it.partition} ${it.start_offset}`}
            empty="No transaction is hanging."
            columns={[
              {
                name: "Topic",
                class: "fill",
                cell: (it) => <Link href={to.topic(it.topic, { all: true })} name={it.topic} />,
              },
              { name: "Partition", class: "number", cell: (it) => it.partition },
              { name: "First offset", class: "number", cell: (it) => count(it.start_offset) },
              { name: "Idle for", class: "number", cell: (it) => millis(it.idle_ms) },
              {
                name: "(Actions)",
                class: "number",
                cell: (it) => (
                  <Action label="Abort" class="quiet">
                    {(close) => (
                      <Change
                        title="Abort a hanging transaction"
                        verb="Abort"
                        isDestructive
                        command={cli("transaction", "hanging", "--topic", it.topic, "--abort")}
                        run={() =>
                          call("POST", "/hanging-transactions/abort", it).then(
                            () => "Aborted the transaction.",
                          )
                        }
                        close={close}
                      >
                        <p>
                          Its records in partition {it.partition} of {it.topic} are discarded, and
                          consumers continue.
                        </p>
                      </Change>
                    )}
                  </Action>
                ),
              },
            ]}
          />
        </Card>
      )}
    </Loaded>
  );
}
