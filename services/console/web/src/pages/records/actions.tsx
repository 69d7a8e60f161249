// Producing, copying, counting, exporting and importing. Values are never parsed as JSON here.

import { useEffect, useState } from "preact/hooks";
import { type Params, type Reply, call, get, path, query, send, usePoll } from "../../api";
import type {
  Payload,
  RecordCount,
  RecordRow,
  SampleRecord,
  SubjectList,
  Written,
} from "../../api-types";
import {
  Change,
  Check,
  type Closable,
  Dialog,
  Field,
  curl,
  saveFile,
  toast,
  useCli,
  useForm,
} from "../../components/forms";
import { Badge, Loaded, Notice, Warnings } from "../../components/layout";
import { Table } from "../../components/table";
import { bytes, count, pairs, plural, quote, sentence } from "../../format";
import { useSession } from "../../session";
import { useFormats } from "./formats";

type OfTopic = Closable & { topic: string };
type Data = string | { base64: string } | null;

/** Fails unless every record was written. */
async function produce(topic: string, body: unknown) {
  const written = await call<Written>("POST", path`/topics/${topic}/records`, body);
  if (written.warnings.length > 0) throw new Error(written.warnings[0]);
  return written.records;
}

const ENCODINGS: [string, string][] = [
  ["text", "Text"],
  ["hex", "Hexadecimal"],
  ["int32", "Integer (32 bits)"],
  ["int64", "Long (64 bits)"],
  ["null", "Null"],
];

function encode(text: string, encoding: string): Data {
  if (encoding.startsWith("int")) {
    const bits = Number(encoding.slice(3));
    if (!/^-?\d+$/.test(text.trim()) || BigInt.asIntN(bits, BigInt(text)) !== BigInt(text))
      throw new Error(`Enter a whole number that fits into ${bits} bits.`);
    return encode(
      BigInt.asUintN(bits, BigInt(text))
        .toString(16)
        .padStart(bits / 4, "0"),
      "hex",
    );
  }
  if (encoding !== "hex") return encoding === "null" ? null : text;
  const digits = text.replace(/\s/g, "");
  if (!/^([0-9a-f]{2})*$/i.test(digits))
    throw new Error("Hexadecimal data must be pairs of digits.");
  return { base64: btoa(digits.replace(/../g, (byte) => String.fromCharCode(parseInt(byte, 16)))) };
}

const encodingOf = (payload: Payload | null) =>
  !payload
    ? "null"
    : payload.format === "hex"
      ? "hex"
      : /^[A-Z]/.test(payload.format)
        ? "schema"
        : "text";

export function Produce({ topic, original, close }: OfTopic & { original?: RecordRow }) {
  const cli = useCli();
  const [{ has_registry }, formats] = [useSession(), useFormats(topic)];
  const listed = usePoll<SubjectList>(
    has_registry ? `/subjects${query({ q: `${topic}-`, limit: 1000 })}` : null,
    0,
  );
  const hasSchema = (part: string) =>
    listed.data?.subjects.some((it) => it.subject === `${topic}-${part}`);
  const usual = (part: string, chosen: string) =>
    ENCODINGS.some(([it]) => it === chosen)
      ? chosen
      : chosen
        ? "hex"
        : hasSchema(part)
          ? "schema"
          : "text";
  const choices = (part: string, current: string): [string, string][] => {
    const isKnown = current === "schema" || hasSchema(part);
    return isKnown ? [["schema", `JSON, encoded with ${topic}-${part}`], ...ENCODINGS] : ENCODINGS;
  };
  const [typed, bind] = useForm({
    key: original?.key?.text ?? "",
    keyAs: original?.key ? encodingOf(original.key) : "",
    value: original?.value?.text ?? "",
    valueAs: original ? encodingOf(original.value) : "",
    headers: "",
    partition: "",
  });
  const form = {
    ...typed,
    keyAs: typed.keyAs || usual("key", formats.key_format),
    valueAs: typed.valueAs || usual("value", formats.value_format),
  };
  const insertSample = () =>
    get<SampleRecord>(path`/subjects/${`${topic}-value`}/sample`).then(
      (it) => bind("value").set(it.text),
      (error) => toast(error.message),
    );
  const [keepsHeaders, setKeepsHeaders] = useState(true);
  const body = () => {
    const kept = (keepsHeaders ? (original?.headers ?? []) : []).map((it) => ({
      key: it.key,
      value: encode(it.value?.text ?? "", encodingOf(it.value)),
    }));
    const record = {
      key: form.key === "" && original?.key?.size !== 0 ? null : encode(form.key, form.keyAs),
      value: encode(form.value, form.valueAs),
      headers: [...kept, ...pairs(form.headers).map(([key, value]) => ({ key, value }))],
      ...(form.partition && { partition: Number(form.partition) }),
    };
    const subject = (part: string, encoding: string) =>
      encoding === "schema" ? `${topic}-${part}` : undefined;
    return {
      records: [record],
      key_subject: subject("key", form.keyAs),
      value_subject: subject("value", form.valueAs),
    };
  };
  let command;
  try {
    const { records, key_subject, value_subject } = body();
    command =
      key_subject || value_subject
        ? curl(path`/topics/${topic}/records`, body())
        : `printf '%s\\n' ${quote(JSON.stringify(records[0]))} | ${cli("produce", topic, "--format", "json")}`;
  } catch {
    // Submitting the form reports the invalid field.
  }
  const run = async () => {
    const [{ partition, offset }] = await produce(topic, body());
    return `Produced to partition ${partition} at offset ${offset}.`;
  };
  return (
    <Change
      title={`Produce to ${topic}`}
      verb="Produce"
      isBlocked={has_registry && !listed.data && !listed.error}
      command={command}
      run={run}
      close={close}
    >
      <div class="fields">
        <Field label="Key" placeholder="No key" {...bind("key")} />
        <Field
          label="Key format"
          choices={choices("key", form.keyAs)}
          {...bind("keyAs")}
          value={form.keyAs}
        />
      </div>
      {form.valueAs !== "null" && (
        <Field label="Value" lines={6} placeholder={'{"id": 1}'} {...bind("value")} />
      )}
      {form.valueAs === "schema" && !form.value && (
        <div class="row">
          <button type="button" onClick={insertSample}>
            Insert a sample record
          </button>
        </div>
      )}
      {listed.error && (
        <Notice tone="warning">
          Whether this topic has a schema is not known. {sentence(listed.error.message)}
        </Notice>
      )}
      <div class="fields">
        <Field
          label="Value format"
          choices={choices("value", form.valueAs)}
          hint={
            form.valueAs === "null"
              ? "A tombstone deletes its key in a compacted topic."
              : undefined
          }
          {...bind("valueAs")}
          value={form.valueAs}
        />
        <Field label="Partition" digits placeholder="By key" {...bind("partition")} />
      </div>
      <Field
        label="Headers"
        lines={1}
        placeholder="NAME=VALUE, one on each line"
        {...bind("headers")}
      />
      {!!original?.header_count && (
        <Check
          label={`Keep the original ${plural(original.header_count, "header")}`}
          checked={keepsHeaders}
          set={setKeepsHeaders}
        />
      )}
    </Change>
  );
}

/** Produces a changed copy of the record at `resource`. */
export function Edit({ topic, resource, close }: OfTopic & { resource: string }) {
  const poll = usePoll<RecordRow>(`${resource}?view=compact`, 0);
  const row = poll.data;
  if (!row && !poll.error) return null;
  const isWhole =
    row &&
    row.headers.length === row.header_count &&
    ![row.key, row.value, ...row.headers.map((it) => it.value)].some((it) => it?.next);
  if (isWhole) return <Produce topic={topic} original={row} close={close} />;
  return (
    <Dialog title="Edit and produce" close={close}>
      <Loaded poll={poll}>
        {() => (
          <Notice>
            This record is too large to edit here. Export it, change the file, and import it.
          </Notice>
        )}
      </Loaded>
    </Dialog>
  );
}

export function CopyRecords({
  topic,
  positions,
  isRedrive,
  done,
  close,
}: OfTopic & { positions: string[]; isRedrive?: boolean; done: (written: string[]) => void }) {
  const [to, setTo] = useState("");
  const resource = path`/topics/${topic}/${isRedrive ? "redrive" : "copy"}`;
  // The selection is cleared before the dialog closes. The copies keep the order of their partition.
  const [records] = useState(
    positions
      .map((it) => it.split("/"))
      .map(([partition, offset]) => ({ partition: Number(partition), offset }))
      .sort((a, b) => a.partition - b.partition || Number(BigInt(a.offset) - BigInt(b.offset))),
  );
  const preview = usePoll<Written>(isRedrive ? resource : null, 0, (signal) =>
    call("POST", resource, { records, dry_run: true }, signal),
  );
  const original = preview.data?.records.find((it) => !it.error)?.topic;
  const body = { records, to: isRedrive ? original : to };
  const run = async () => {
    const result = await call<Written>("POST", resource, body);
    const written = result.records.filter((it) => it.offset !== null).length;
    done(
      records
        .filter((_, at) => result.records[at].offset !== null)
        .map((it) => `${it.partition}/${it.offset}`),
    );
    return `Wrote ${count(written)} of ${plural(records.length, "record")}. ${result.warnings.join(" ")}`;
  };
  return (
    <Change
      title={`${isRedrive ? "Redrive" : "Copy"} ${plural(records.length, "record")}`}
      verb={isRedrive ? "Redrive" : "Copy"}
      isBlocked={isRedrive && !original}
      command={curl(resource, body)}
      run={run}
      close={close}
    >
      {isRedrive ? (
        <>
          <Notice tone="warning">
            Every group that reads <b>{original ?? "the original topic"}</b> gets these records
            again, not only the group that rejected them. The dead letters stay in {topic}.
          </Notice>
          <Loaded poll={preview}>
            {(data) => (
              <Table
                rows={data.records.map((it, at) => ({ ...it, ...{ from: records[at] } }))}
                id={(it) => `${it.from.partition}/${it.from.offset}`}
                columns={[
                  {
                    name: "Dead letter",
                    cell: (it) => `Partition ${it.from.partition}, offset ${it.from.offset}`,
                  },
                  {
                    name: "Goes to",
                    class: "fill",
                    cell: (it) =>
                      it.error || it.topic !== original ? (
                        <Badge tone="warning">
                          skipped: {it.error ?? `it belongs to ${it.topic}`}
                        </Badge>
                      ) : (
                        `${it.topic}, partition ${it.partition ?? "by key"}`
                      ),
                  },
                ]}
              />
            )}
          </Loaded>
        </>
      ) : (
        <Field
          label="Destination topic"
          required
          value={to}
          set={setTo}
          hint="Keys, values and headers are copied byte for byte. The copies get new timestamps."
        />
      )}
    </Change>
  );
}

export function Count({ topic, selection, close }: OfTopic & { selection: Params }) {
  const [state, setState] = useState<{
    total: number;
    left?: string;
    isDone?: boolean;
    error?: string;
  }>({ total: 0 });
  const [warnings, setWarnings] = useState<string[]>([]);
  useEffect(() => {
    const counting = new AbortController();
    (async () => {
      for (let total = 0, cursor: string | null = ""; cursor !== null;) {
        const part: Reply<RecordCount> = await get<RecordCount>(
          path`/topics/${topic}/count` + query({ ...selection, cursor }),
          counting.signal,
        );
        [total, cursor] = [total + part.count, part.cursor];
        setWarnings((old) => [...new Set([...old, ...part.warnings])]);
        setState({ total, left: part.remaining_offsets, isDone: cursor === null });
      }
    })().catch((error) => setState({ total: 0, error: error.message }));
    return () => counting.abort();
  }, []);
  return (
    <Dialog title={`Count the records of ${topic}`} close={close}>
      {state.error ? (
        <Notice tone="critical">{sentence(state.error)}</Notice>
      ) : (
        <p role="status">
          <strong>{plural(state.total, "record")}</strong>{" "}
          {state.isDone
            ? "match the current search and selection."
            : `so far, with ${count(state.left)} offsets left to read…`}
        </p>
      )}
      <Warnings warnings={warnings} />
      <p class="muted">Counting reads every record. Closing this dialog stops it.</p>
    </Dialog>
  );
}

/** The browser holds an export in memory until it is complete. */
const MAX_EXPORT_BYTES = 1 << 30;

export function Export({ topic, selection, close }: OfTopic & { selection: Params }) {
  const [size, setSize] = useState(0);
  const resource = path`/topics/${topic}/export`;
  const run = async (signal: AbortSignal) => {
    const parts: Blob[] = [];
    let undecoded = 0;
    for (let cursor: string | null = "", total = 0; cursor !== null;) {
      const response = await send(
        "GET",
        resource + query({ ...selection, cursor }),
        undefined,
        signal,
      );
      parts.push(await response.blob());
      cursor = response.headers.get("Corelog-Cursor");
      undecoded += Number(response.headers.get("Corelog-Undecoded"));
      setSize((total += parts.at(-1)!.size));
      if (total > MAX_EXPORT_BYTES)
        throw new Error("The export exceeds 1 GiB. Narrow the selection, or use the command.");
    }
    saveFile(`${topic}.jsonl`, new Blob(parts));
    if (undecoded > 0)
      throw new Error(
        `The file is saved, but matches may be missing: ${count(undecoded)} keys or values could not be decoded.`,
      );
    return `Exported ${topic}.jsonl.`;
  };
  return (
    <Change
      title={`Export ${topic}`}
      verb="Export"
      command={`${useCli()("consume", topic, "--exit", "--format", "json")} > ${topic}.jsonl`}
      run={run}
      close={close}
    >
      <p>
        Downloads all records that match the current search and selection, one JSON object on each
        line. Importing the file gives the same keys, values, headers and timestamps.
      </p>
      {size > 0 && <p role="status">{bytes(size)} so far…</p>}
    </Change>
  );
}

/** The characters in one request, which keeps it below the server's limit of 2 MiB. */
const IMPORT_CHARACTERS = 500_000;

async function* lines(file: File) {
  const reader = file.stream().pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = ""; ;) {
    const { value, done } = await reader.read();
    const all = (rest + (value ?? "")).split("\n");
    if (!done) rest = all.pop()!;
    yield* all.filter((line) => line.trim());
    if (done) return;
  }
}

export function Import({ topic, close }: OfTopic) {
  const [file, setFile] = useState<File>();
  const [keepsPartitions, setKeepsPartitions] = useState(false);
  const [progress, setProgress] = useState(0);
  const run = async (signal: AbortSignal) => {
    let [batch, characters, total] = [[] as string[], 0, 0];
    const flush = async () => {
      signal.throwIfAborted();
      await produce(
        topic,
        `{"repartition":${!keepsPartitions},"records":[${batch.join(",")}]}`,
      ).catch((error) => {
        throw new Error(
          `${plural(total, "record")} were imported. In the next ${count(batch.length)}: ${error.message}`,
        );
      });
      setProgress((total += batch.length));
      [batch, characters] = [[], 0];
    };
    for await (const line of lines(file!)) {
      if (
        batch.length > 0 &&
        (batch.length >= 5000 || characters + line.length > IMPORT_CHARACTERS)
      )
        await flush();
      batch.push(line);
      characters += line.length;
    }
    if (batch.length > 0) await flush();
    return `Imported ${plural(total, "record")}.`;
  };
  return (
    <Change
      title={`Import into ${topic}`}
      verb="Import"
      isBlocked={!file}
      command={`${useCli()("produce", topic, "--format", "json")} < ${quote(file?.name ?? "FILE")}`}
      run={run}
      close={close}
    >
      <label class="field">
        <span>File</span>
        <input
          type="file"
          aria-label="File"
          onChange={(event) => setFile(event.currentTarget.files?.[0])}
        />
        <small>An export of the console, or of corelog consume --format json.</small>
      </label>
      <Check
        label="Keep each record's partition number"
        checked={keepsPartitions}
        set={setKeepsPartitions}
      />
      {file && (
        <p role="status">
          {progress
            ? `${plural(progress, "record")} so far…`
            : `${bytes(file.size)} will be appended to ${topic}.`}
        </p>
      )}
    </Change>
  );
}
