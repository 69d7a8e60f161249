// One record: its key, value and headers in several views.

import { useState } from "preact/hooks";
import { apiUrl, path, query, usePoll } from "../../api";
import type { Payload, RecordRow } from "../../api-types";
import { Code } from "../../components/code";
import { Action, type Closable, CopyButton, Dialog, Segments } from "../../components/forms";
import { Icon } from "../../components/icon";
import { Badge, Loaded, Notice, Properties } from "../../components/layout";
import { Table } from "../../components/table";
import { bytes, count, dateTime, visible, zone } from "../../format";
import { Preview } from "../records";
import { Edit } from "./actions";
import { useFormats } from "./formats";

/** Rows of 16 bytes, with their position and their ASCII characters. */
function hexDump(hex: string, start: number): string {
  const rows = (hex.match(/.{1,32}/g) ?? []).map((row, at) => {
    const ascii = row.replace(/../g, (byte) =>
      byte >= "20" && byte < "7f" ? String.fromCharCode(parseInt(byte, 16)) : ".",
    );
    return `${(start + 16 * at).toString(16).padStart(8, "0")}  ${row.replace(/../g, "$& ").padEnd(48)} ${ascii}`;
  });
  return rows.join("\n");
}

const FORMATS: Record<string, string> = {
  AVRO: "Avro",
  PROTOBUF: "Protobuf",
  JSON: "JSON Schema",
  json: "JSON",
  hex: "binary",
};

function Part({
  name,
  payload,
  start,
  download,
}: {
  name: string;
  payload: Payload | null;
  start: number;
  download: string;
}) {
  const { format, text } = payload ?? {};
  return (
    <section class="field">
      <div class="row">
        <h3>{name}</h3>
        {payload ? (
          <>
            <span class="muted grow">
              {bytes(payload.size)} · {FORMATS[format!] ?? format}
              {payload.schema_id && !payload.decode_error && ` · schema ${payload.schema_id}`}
            </span>
            <CopyButton text={text!} label={`Copy the ${name.toLowerCase()}`} />
            <a
              class="row"
              href={download}
              aria-label={`Download the ${name.toLowerCase()}`}
              title="Download the stored bytes"
            >
              <Icon name="download" />
            </a>
          </>
        ) : (
          <Badge>{name === "Key" ? "null" : "tombstone"}</Badge>
        )}
      </div>
      {payload?.decode_error && (
        <Notice>
          {payload.schema_id
            ? `The data seems to use schema ${payload.schema_id}, but was not decoded: `
            : "The data does not have the chosen format: "}
          {visible(payload.decode_error)}
        </Notice>
      )}
      {payload &&
        (payload.size === 0 ? (
          <i class="muted">empty</i>
        ) : (
          <Code
            text={format === "hex" ? hexDump(text!, start) : text!}
            isJson={format !== "hex" && format !== "text"}
          />
        ))}
    </section>
  );
}

export function RecordDetail({
  topic,
  at,
  writeDenial,
  close,
}: Closable & { topic: string; at: string; writeDenial?: string }) {
  const [partition, offset] = at.split("/");
  const resource = path`/topics/${topic}/records/${Number(partition)}/${offset?.replace(/\D/g, "")}`;
  // `starts` has the start of each piece of the value up to the current one.
  const [{ view, starts }, setState] = useState({ view: "decoded", starts: [0] });
  const start = starts.at(-1)!;
  const poll = usePoll<RecordRow>(resource + query({ view, start, ...useFormats(topic) }), 0);
  return (
    <Dialog title={`Partition ${partition}, offset ${offset}`} kind="drawer" close={close}>
      <Loaded poll={poll}>
        {(row) => (
          <>
            <Properties
              items={[
                ["Topic", topic],
                [
                  "Timestamp",
                  `${dateTime(row.timestamp)} ${zone}, set by the ${row.is_log_append_time ? "broker" : "producer"}`,
                ],
                ["Producer id", row.producer_id ?? "none"],
                ["Compression", row.codec],
                !!(row.transaction ?? row.marker) && [
                  "Transaction",
                  row.transaction ?? `${row.marker} marker`,
                ],
              ]}
            />
            {!row.marker && (
              <>
                <div class="row">
                  <Segments
                    label="View"
                    choices={[
                      ["decoded", "Decoded"],
                      ["text", "Text"],
                      ["hex", "Hex"],
                    ]}
                    value={view}
                    set={(view) => setState({ view, starts: [0] })}
                  />
                  <span class="grow" />
                  <Action label="Edit and produce" denial={writeDenial}>
                    {(close) => <Edit topic={topic} resource={resource} close={close} />}
                  </Action>
                </div>
                <Part name="Key" payload={row.key} start={0} download={apiUrl(`${resource}/key`)} />
                <Part
                  name="Value"
                  payload={row.value}
                  start={start}
                  download={apiUrl(`${resource}/value`)}
                />
                {(start > 0 || row.value?.next) && (
                  <div class="row">
                    <span class="grow muted">Piece {starts.length} of a large value</span>
                    <button
                      disabled={start === 0}
                      onClick={() => setState({ view, starts: starts.slice(0, -1) })}
                    >
                      Previous
                    </button>
                    <button
                      disabled={!row.value?.next || row.value.next <= start}
                      onClick={() => setState({ view, starts: [...starts, row.value!.next!] })}
                    >
                      Next
                    </button>
                  </div>
                )}
                <section class="field">
                  <h3>
                    Headers
                    {row.header_count > row.headers.length &&
                      ` (the first ${row.headers.length} of ${count(row.header_count)})`}
                  </h3>
                  <Table
                    rows={row.headers.map((it, at) => ({ ...it, at }))}
                    id={(it) => it.at}
                    empty={<span class="muted">None</span>}
                    columns={[
                      { name: "Name", class: "mono", cell: (it) => it.key },
                      {
                        name: "Value",
                        class: "mono prose",
                        cell: (it) =>
                          it.value?.size && it.value.format !== "hex" ? (
                            it.value.text + (it.value.next ? "…" : "")
                          ) : (
                            <Preview payload={it.value} absent="null" />
                          ),
                      },
                    ]}
                  />
                </section>
              </>
            )}
          </>
        )}
      </Loaded>
    </Dialog>
  );
}
