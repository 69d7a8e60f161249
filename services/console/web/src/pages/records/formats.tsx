// The formats of a topic's keys and values, for data without a schema id.

import { useState } from "preact/hooks";
import { call, schemaFiles } from "../../api";
import type { SchemaFile, UploadedFormat } from "../../api-types";
import { Change, type Closable, Field } from "../../components/forms";
import { useStored } from "../../storage";

type Format = { format: string; name?: string; file?: SchemaFile };

const CHOICES: [string, string][] = [
  ["", "Automatic"],
  ["text", "Text"],
  ["hex", "Hexadecimal"],
  ["int16", "Short (16 bits)"],
  ["int32", "Integer (32 bits)"],
  ["int64", "Long (64 bits)"],
  ["float", "Float"],
  ["double", "Double"],
  ["uuid", "UUID"],
  ["file", "An .avsc or .proto file"],
];

const useChoice = (topic: string) =>
  useStored<Format[]>(`formats ${topic}`, [{ format: "" }, { format: "" }]);

/** The query parameters for the formats that the user has chosen for `topic`. */
export function useFormats(topic: string) {
  const [[key, value]] = useChoice(topic);
  for (const it of [key, value]) if (it.file) schemaFiles.set(it.format, it.file);
  return { key_format: key.format, value_format: value.format };
}

export function ChooseFormats({ topic, close }: Closable & { topic: string }) {
  const [stored, store] = useChoice(topic);
  const [[key, setKey], [value, setValue]] = [useState(stored[0]), useState(stored[1])];
  const upload = async (it: Format) =>
    it.file
      ? { ...it, format: (await call<UploadedFormat>("POST", "/formats", it.file)).format }
      : it;
  const run = async () => {
    store([await upload(key), await upload(value)]);
    return `Saved the formats of ${topic}.`;
  };
  return (
    <Change
      title={`Formats of ${topic}`}
      verb="Apply"
      isBlocked={[key, value].some((it) => it.format === "file" && !it.file)}
      run={run}
      close={close}
    >
      <FormatFields part="Key" choice={key} set={setKey} />
      <FormatFields part="Value" choice={value} set={setValue} />
      <p class="muted">
        Lists and searches use these formats, and this browser remembers them for the topic.
        Automatic uses the schema registry.
      </p>
    </Change>
  );
}

function FormatFields({
  part,
  choice,
  set,
}: {
  part: string;
  choice: Format;
  set: (choice: Format) => void;
}) {
  const { file, name } = choice;
  const kind = file ? "file" : choice.format;
  const read = async (chosen?: File) =>
    chosen &&
    set({
      format: "file",
      name: chosen.name,
      file: {
        schema: await chosen.text(),
        schema_type: chosen.name.endsWith(".proto") ? "PROTOBUF" : "AVRO",
        message: null,
      },
    });
  return (
    <>
      <Field
        label={`${part} format`}
        choices={CHOICES}
        value={kind}
        set={(format) => set({ format })}
      />
      {kind === "file" && (
        <div class="fields">
          <label class="field">
            <span>{name ?? "File"}</span>
            <input
              type="file"
              accept=".avsc,.proto"
              aria-label={`${part} schema file`}
              onChange={(event) => read(event.currentTarget.files?.[0])}
            />
          </label>
          {file?.schema_type === "PROTOBUF" && (
            <Field
              label={`${part} message`}
              placeholder="The first"
              value={file.message ?? ""}
              set={(message) => set({ ...choice, file: { ...file, message: message || null } })}
            />
          )}
        </div>
      )}
    </>
  );
}
