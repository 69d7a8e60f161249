// The record browser: from the end, an offset or a time, with search and a live view.

import { useEffect, useState } from "preact/hooks";
import { type Params, path, query, usePoll } from "../api";
import type { Payload, RecordRow, TopicDetail, TopicList } from "../api-types";
import { JsonText } from "../components/code";
import { Action, Check, Select } from "../components/forms";
import { Icon } from "../components/icon";
import { Badge, Card, Empty, Loaded, Notice, PageHeader, Warnings } from "../components/layout";
import { type Column, Table } from "../components/table";
import { bytes, count, dateTime, plural, recent, sentence, visible, zone } from "../format";
import { go, param, setParams, to, withParams } from "../router";
import { lacks } from "../session";
import { useStored } from "../storage";
import { CopyRecords, Count, Export, Import, Produce } from "./records/actions";
import { RecordDetail } from "./records/detail";
import { ChooseFormats, useFormats } from "./records/formats";
import { MAX_ROWS, type Scan, position, useScan } from "./records/scan";

export function Records() {
  const [text, setText] = useState("");
  const topics = usePoll<TopicList>(
    `/topics${query({ q: text, sort: "-offsets", limit: 200 })}`,
    0,
  );
  const [name, first] = [param("topic"), topics.data?.topics[0]?.name];
  useEffect(() => void (!name && first && setParams({ topic: first })), [name, first]);
  const names = [...new Set([name, ...(topics.data?.topics.map((it) => it.name) ?? [])])].sort();
  return (
    <>
      <PageHeader title="Records">
        {name && (
          <>
            {(text || topics.data?.total! > 200) && (
              <input
                type="search"
                aria-label="Filter topics"
                placeholder="Filter topics"
                value={text}
                onInput={(event) => setText(event.currentTarget.value)}
              />
            )}
            <Select
              label="Topic"
              choices={names}
              value={name}
              set={(topic) => go(`#/records${query({ topic })}`)}
            />
            <a class="button" href={to.topic(name, { tab: "partitions" })}>
              View topic
            </a>
          </>
        )}
      </PageHeader>
      {name ? (
        <TopicRecords key={name} name={name} />
      ) : (
        <Loaded poll={topics}>
          {() =>
            !first && (
              <Card>
                <Empty icon="records" title="No records yet">
                  <p>
                    Records are stored in topics. <a href="#/topics">Create a topic</a> first.
                  </p>
                </Empty>
              </Card>
            )
          }
        </Loaded>
      )}
    </>
  );
}

function TopicRecords({ name }: { name: string }) {
  return (
    <Loaded poll={usePoll<TopicDetail>(path`/topics/${name}`, 30_000)}>
      {(detail) => <RecordBrowser detail={detail} />}
    </Loaded>
  );
}

/** The filters of the API, each with its label and an example. */
const FILTERS: Record<string, [string, string]> = {
  text: ["Text", "Search keys, values and headers"],
  key: ["Key", "The whole key"],
  header: ["Header", "NAME or NAME=VALUE"],
  regex: ["Regex", "order-[0-9]+"],
  path: ["JSON path", "$.items[*].quantity >= 2"],
};

/** The most partitions that the API reads at once. */
const MAX_PARTITIONS = 1024;

export function RecordBrowser({ detail }: { detail: TopicDetail }) {
  const { name, partitions } = detail.topic;
  const by = Object.hasOwn(FILTERS, param("by")) ? param("by") : "text";
  const [from, find] = [param("from", "end"), param("find")];
  const ranges = Array.from(
    { length: Math.ceil(partitions / MAX_PARTITIONS) },
    (_, at) => `${at * MAX_PARTITIONS}-${(at + 1) * MAX_PARTITIONS - 1}`,
  );
  const partition = param("partition", ranges.length > 1 ? ranges[0] : "");
  const selection = {
    from,
    partition,
    isolation: param("all") && "all",
    [by]: find,
    ...useFormats(name),
  };
  const isLive = !!param("live") && from === "end";
  const denial = (operation: string) => lacks(detail.operations, operation, "this topic");
  const scan = useScan(denial("read") ? null : name, selection, isLive);
  const [text, setText] = useState(find);
  useEffect(() => setText(find), [find]);
  const all: [string, string][] =
    ranges.length > 1 ? ranges.map((it) => [it, `Partitions ${it}`]) : [["", "All partitions"]];
  const hidden = scan.page?.hidden_offsets ?? "0";
  const shortcuts =
    partitions > 1 && !partition && scan.page?.java_partition != null && scan.page.cursor;
  const only = (partition: number | null) => (
    <a href={withParams({ partition: String(partition) })}>partition {partition}</a>
  );
  return (
    <Card>
      <form
        class="toolbar"
        onSubmit={(event) => {
          event.preventDefault();
          setParams({ find: text });
        }}
      >
        <Select
          label="Search by"
          choices={Object.entries(FILTERS).map(([id, [label]]) => [id, label])}
          value={by}
          set={(by) => setParams({ by, find: text })}
        />
        <input
          type="search"
          class="grow"
          aria-label="Search records"
          placeholder={FILTERS[by][1]}
          value={text}
          onInput={(event) => {
            setText(event.currentTarget.value);
            if (!event.currentTarget.value) setParams({ find: null });
          }}
        />
        <button>
          <Icon name="search" />
          Search
        </button>
        <Action label="Produce" icon="plus" class="primary" denial={denial("write")}>
          {(close) => <Produce topic={name} close={close} />}
        </Action>
      </form>
      <div class="toolbar">
        <StartPicker from={from} />
        <Select
          label="Partition"
          choices={[
            ...all,
            ...detail.partitions.map((it): [string, string] => [
              String(it.partition),
              `Partition ${it.partition}`,
            ]),
          ]}
          value={partition}
          set={(partition) => setParams({ partition })}
        />
        <button aria-pressed={isLive} onClick={() => setParams({ live: !isLive, from: null })}>
          <Icon name={isLive ? "pause" : "play"} />
          Live
        </button>
        <span class="row" title="Also show aborted and open transactions, and their markers">
          <Check label="Show all" checked={!!param("all")} set={(all) => setParams({ all })} />
        </span>
        <span class="grow" />
        <Action label="Formats" class="quiet" onlyReads>
          {(close) => <ChooseFormats topic={name} close={close} />}
        </Action>
        <Action label="Count" class="quiet" onlyReads denial={denial("read")}>
          {(close) => <Count topic={name} selection={selection} close={close} />}
        </Action>
        <Action label="Export" icon="download" class="quiet" onlyReads denial={denial("read")}>
          {(close) => <Export topic={name} selection={selection} close={close} />}
        </Action>
        <Action label="Import" icon="upload" class="quiet" denial={denial("write")}>
          {(close) => <Import topic={name} close={close} />}
        </Action>
      </div>
      {hidden !== "0" && (
        <Notice>
          An open transaction hides the newest {plural(hidden, "offset")}.{" "}
          <a href={withParams({ all: true })}>Show all</a>
        </Notice>
      )}
      {shortcuts && (
        <Notice>
          To search faster: by default, Java's producer puts this key in{" "}
          {only(scan.page!.java_partition)} and librdkafka in{" "}
          {only(scan.page!.librdkafka_partition)}.
        </Notice>
      )}
      {denial("read") ? (
        <Empty icon="lock" title="You do not have permission to see this">
          <p>{denial("read")}</p>
        </Empty>
      ) : (
        <RecordTable
          topic={name}
          scan={scan}
          isSearch={!!find}
          isLive={isLive}
          writeDenial={denial("write")}
          empty={
            find ? (
              <Empty icon="search" title="No record matches">
                <p>{plural(scan.scannedRecords, "record")} were searched.</p>
              </Empty>
            ) : (
              <Empty
                icon="records"
                title={
                  from === "end" || from === "start" ? "No records yet" : "No records from there on"
                }
              >
                <p>
                  {isLive
                    ? "New records appear here as they arrive."
                    : "Produce one, or turn on Live to watch for new records."}
                </p>
              </Empty>
            )
          }
        />
      )}
    </Card>
  );
}

function StartPicker({ from }: { from: string }) {
  const [kind, value] = from.split(":");
  const defaults: Params = {
    offset: "offset:0",
    time: `time:${Math.floor(Date.now() / 1000 - 900) * 1000}`,
  };
  const set = (from: unknown) => setParams({ from: String(from), live: null });
  return (
    <>
      <Select
        label="Start"
        choices={[
          ["end", "Newest first"],
          ["start", "Oldest first"],
          ["time", "From a time"],
          ["offset", "From an offset"],
        ]}
        value={kind}
        set={(kind) => set(defaults[kind] ?? kind)}
      />
      {kind === "offset" && (
        <input
          class="short"
          aria-label="Offset"
          inputMode="numeric"
          defaultValue={value}
          onChange={(event) => set(`offset:${event.currentTarget.value.replace(/\D/g, "") || 0}`)}
        />
      )}
      {kind === "time" && (
        <label class="check muted">
          <input
            type="datetime-local"
            step={1}
            aria-label="Time"
            defaultValue={dateTime(value).slice(0, 19).replace(" ", "T")}
            onChange={(event) =>
              event.currentTarget.value && set(`time:${Date.parse(event.currentTarget.value)}`)
            }
          />
          {zone}
        </label>
      )}
    </>
  );
}

export function Preview({ payload, absent }: { payload: Payload | null; absent: string }) {
  if (!payload) return <Badge>{absent}</Badge>;
  if (payload.size === 0) return <i class="muted">empty</i>;
  if (payload.format === "hex")
    return (
      <>
        <Badge>binary</Badge>{" "}
        <span class="muted">{payload.text.slice(0, 160).replace(/../g, "$& ")}</span>
      </>
    );
  const text = visible(payload.text.slice(0, 300));
  return payload.format === "text" ? <>{text}</> : <JsonText text={text} />;
}

export const lastHeader = (row: RecordRow, name: string) =>
  row.headers.findLast((it) => it.key === name)?.value?.text;

interface RecordTableProps {
  topic: string;
  scan: Scan;
  empty: preact.ComponentChildren;
  isSearch?: boolean;
  isLive?: boolean;
  writeDenial?: string;
}

export function RecordTable({
  topic,
  scan,
  empty,
  isSearch,
  isLive,
  writeDenial,
}: RecordTableProps) {
  const [selected, setSelected] = useState<Set<string>>(new Set());
  const { rows, page, isBusy, error } = scan;
  const records = rows.filter((it) => !it.marker);
  const select = (ids: string[], checked: boolean) =>
    setSelected(
      new Set(checked ? [...selected, ...ids] : [...selected].filter((it) => !ids.includes(it))),
    );
  const checkbox = (label: string, ids: string[]) => (
    <input
      type="checkbox"
      aria-label={label}
      checked={ids.every((it) => selected.has(it))}
      onChange={(event) => select(ids, event.currentTarget.checked)}
    />
  );
  const [redriven, setRedriven] = useStored<string[]>(`redriven ${topic}`, []);
  // A topic that is created again repeats the offsets, but not the timestamps.
  const identity = (row: RecordRow) => `${position(row)}@${row.timestamp}`;
  const isRedriven = (row: RecordRow) => redriven.includes(identity(row));
  const markRedriven = (written: string[]) => {
    setSelected(new Set());
    try {
      setRedriven(
        [...redriven, ...rows.filter((it) => written.includes(position(it))).map(identity)].slice(
          -MAX_ROWS,
        ),
      );
    } catch {
      // The records are written, so the redrive must not seem to have failed.
    }
  };
  const hasSchemas = rows.some((it) => it.value?.schema_id && !it.value.decode_error);
  const hasDeadLetters = rows.some((it) => lastHeader(it, "__dlq.errors.topic"));
  const columns: (Column<RecordRow> | false)[] = [
    {
      name: "Select",
      header: checkbox("Select all", records.map(position)),
      cell: (it) => !it.marker && checkbox(`Select ${position(it)}`, [position(it)]),
    },
    { name: `Time (${zone})`, cell: (it) => recent(it.timestamp) },
    { name: "Partition", class: "number", cell: (it) => it.partition },
    {
      name: "Offset",
      class: "number",
      cell: (it) => <a href={withParams({ record: position(it) })}>{it.offset}</a>,
    },
    {
      name: "Key",
      class: "mono narrow",
      cell: (it) => !it.marker && <Preview payload={it.key} absent="null" />,
    },
    {
      name: "Value",
      class: "mono fill",
      cell: (it) =>
        it.marker ? (
          <i class="muted">{it.marker} marker</i>
        ) : (
          <>
            {isRedriven(it) && (
              <>
                <Badge tone="accent">redriven from this browser</Badge>{" "}
              </>
            )}
            {hasSchemas && it.value && !it.value.schema_id && (
              <>
                <Badge>no schema</Badge>{" "}
              </>
            )}
            <Preview payload={it.value} absent="tombstone" />
          </>
        ),
    },
    hasDeadLetters && { name: "Reason", cell: (it) => lastHeader(it, "__dlq.errors.message") },
    hasDeadLetters && {
      name: "Deliveries",
      class: "number",
      cell: (it) => lastHeader(it, "__dlq.errors.delivery.count"),
    },
    rows.some((it) => it.transaction) && {
      name: "Transaction",
      cell: (it) =>
        it.transaction && (
          <Badge
            tone={
              it.transaction === "aborted"
                ? "warning"
                : it.transaction === "open"
                  ? "accent"
                  : undefined
            }
          >
            {it.transaction}
          </Badge>
        ),
    },
    {
      name: "Size",
      class: "number",
      cell: (it) => !it.marker && bytes((it.key?.size ?? 0) + (it.value?.size ?? 0)),
    },
  ];
  const chosen = { topic, positions: [...selected], done: () => setSelected(new Set()) };
  const unselected = selected.size ? undefined : "Select records first.";
  return (
    <>
      {error && <Notice tone="critical">{sentence(error)}</Notice>}
      <Warnings warnings={scan.warnings} />
      {(selected.size > 0 || hasDeadLetters) && (
        <div class="toolbar">
          <span class={selected.size ? "" : "muted"}>
            {selected.size
              ? `${count(selected.size)} selected`
              : "Select dead letters to send them to their topic again."}
          </span>
          {hasDeadLetters && (
            <Action label="Redrive" denial={unselected}>
              {(close) => <CopyRecords {...chosen} done={markRedriven} isRedrive close={close} />}
            </Action>
          )}
          <Action label="Copy to topic" denial={unselected}>
            {(close) => <CopyRecords {...chosen} close={close} />}
          </Action>
          {selected.size > 0 && (
            <button class="quiet" onClick={chosen.done}>
              Clear
            </button>
          )}
        </div>
      )}
      <Table
        rows={rows}
        id={position}
        columns={columns}
        source={isLive ? scan.source : undefined}
        open={(it) => go(withParams({ record: position(it) }))}
        empty={
          isBusy ? (
            <div class="empty loading">{isSearch ? "Searching…" : "Loading…"}</div>
          ) : (
            !error && !page?.cursor && empty
          )
        }
      />
      {page && (rows.length > 0 || page.cursor) && (
        <footer>
          <span class="grow" role={isLive ? undefined : "status"}>
            {isSearch
              ? `${count(rows.length)} found in ${plural(scan.scannedRecords, "record")} (${bytes(scan.scannedBytes)})`
              : `${count(rows.length)} shown`}
            {scan.hasDropped
              ? " · older rows were dropped"
              : page.cursor
                ? ` · ${plural(page.remaining_offsets, "offset")} left`
                : " · all read"}
            {scan.skipped > 0n && ` · the live view skipped ${plural(scan.skipped, "offset")}`}
            {rows.length >= MAX_ROWS &&
              ` · a page holds ${count(MAX_ROWS)} rows; narrow the search, or export`}
          </span>
          {isBusy ? (
            <button onClick={scan.stop}>Stop</button>
          ) : (
            page.cursor &&
            rows.length < MAX_ROWS &&
            !scan.hasDropped && (
              <button onClick={scan.more}>{isSearch ? "Search further" : "Load more"}</button>
            )
          )}
        </footer>
      )}
      {param("record") && (
        <RecordDetail
          key={param("record")}
          topic={topic}
          at={param("record")}
          writeDenial={writeDenial}
          close={() => setParams({ record: null })}
        />
      )}
    </>
  );
}
