// The subjects of the schema registry: versions, differences and compatibility checks.

import { useState } from "preact/hooks";
import { call, path, usePoll } from "../api";
import type { Registration, SchemaVersion, SubjectDetail, SubjectList } from "../api-types";
import { Code, Diff } from "../components/code";
import {
  Action,
  Change,
  type Closable,
  CopyButton,
  Field,
  Select,
  useCli,
  useForm,
} from "../components/forms";
import { Card, Empty, Link, Loaded, Names, Notice, PageHeader, Stats } from "../components/layout";
import { List, useList } from "../components/table";
import { MISSING, count, sentence } from "../format";
import { go, param, setParams, to } from "../router";
import { useSession } from "../session";

const TYPES: Record<string, string> = { AVRO: "Avro", PROTOBUF: "Protobuf", JSON: "JSON Schema" };

export function Schemas() {
  if (useSession().has_registry) return <Subjects />;
  return (
    <>
      <PageHeader title="Schemas" />
      <Card>
        <Empty icon="schemas" title="No schema registry">
          <p>
            Pass --registry to this broker or console, or set registry in the [console] section. The
            console then also decodes Avro, Protobuf and JSON Schema records.
          </p>
        </Empty>
      </Card>
    </>
  );
}

function Subjects() {
  return (
    <>
      <PageHeader title="Schemas">
        <Action label="Register schema" icon="plus" class="primary">
          {(close) => <Register close={close} />}
        </Action>
      </PageHeader>
      <List
        poll={useList<SubjectList>("/subjects", {}, 15_000)}
        noun="subjects"
        rows={(data) => data.subjects}
        id={(it) => it.subject}
        open={(it) => go(to.subject(it.subject))}
        empty={
          <Empty icon="schemas" title="No schemas yet">
            <p>Serializers register their schemas here. Records that use one are shown as JSON.</p>
          </Empty>
        }
        columns={[
          {
            name: "Subject",
            sort: "name",
            cell: (it) => <Link href={to.subject(it.subject)} name={it.subject} />,
          },
          { name: "Type", cell: (it) => TYPES[it.schema_type!] ?? MISSING },
          { name: "Latest version", class: "number", cell: (it) => count(it.version) },
          { name: "Schema id", class: "number", cell: (it) => it.id ?? MISSING },
        ]}
      />
    </>
  );
}

export function Subject({ name }: { name: string }) {
  const poll = usePoll<SubjectDetail>(path`/subjects/${name}`, 15_000);
  const versions = poll.data?.versions.map(String) ?? [];
  const [version, base] = [param("version") || versions.at(-1), param("compare")];
  const useVersion = (version?: string) =>
    usePoll<SchemaVersion>(version ? path`/subjects/${name}/versions/${Number(version)}` : null, 0);
  const [shown, older, cli] = [useVersion(version), useVersion(base), useCli()];
  const remove = async () => {
    await call("DELETE", path`/subjects/${name}`);
    go("#/schemas");
    return `Deleted ${name}.`;
  };
  return (
    <>
      <PageHeader parent="Schemas" title={name}>
        {shown.data && (
          <>
            <Action label="Check or register a version">
              {(close) => <Register subject={name} current={shown.data} close={close} />}
            </Action>
            <Action label="Set compatibility">
              {(close) => (
                <SetCompatibility subject={name} current={poll.data?.compatibility} close={close} />
              )}
            </Action>
            <Action label="Delete subject">
              {(close) => (
                <Change
                  title={`Delete ${name}`}
                  verb="Delete"
                  confirm={name}
                  command={cli("schema", "delete", name)}
                  run={remove}
                  close={close}
                >
                  <p>
                    This hides all versions of the subject. Records that use them stay readable.
                  </p>
                </Change>
              )}
            </Action>
          </>
        )}
      </PageHeader>
      <Loaded poll={poll}>
        {(subject) => (
          <Loaded poll={shown}>
            {({ schema, schema_type, id, references }) => (
              <>
                <Stats
                  items={[
                    ["Type", TYPES[schema_type]],
                    ["Versions", count(versions.length)],
                    ["Schema id", id],
                    [
                      "Compatibility",
                      subject.compatibility?.toLowerCase().replace("_", " ") ?? MISSING,
                    ],
                  ]}
                />
                <Card>
                  <div class="toolbar">
                    <Select
                      label="Version"
                      choices={versions.map((it) => [it, `Version ${it}`])}
                      value={version!}
                      set={(version) => setParams({ version })}
                    />
                    {versions.length > 1 && (
                      <Select
                        label="Compare with"
                        choices={[
                          ["", "No comparison"],
                          ...versions.map((it): [string, string] => [
                            it,
                            `Changes since version ${it}`,
                          ]),
                        ]}
                        value={base}
                        set={(compare) => setParams({ compare })}
                      />
                    )}
                    <span class="grow muted">
                      {references.length > 0 && (
                        <>
                          References:{" "}
                          <Names
                            names={references.map((it) => it.subject)}
                            href={to.subject}
                            most={5}
                          />
                        </>
                      )}
                    </span>
                    <CopyButton text={schema} label="Copy the schema" />
                  </div>
                  <div class="body">
                    {older.data ? (
                      <Diff before={older.data.schema} after={schema} />
                    ) : (
                      <Code text={schema} isJson={schema_type !== "PROTOBUF"} />
                    )}
                  </div>
                </Card>
              </>
            )}
          </Loaded>
        )}
      </Loaded>
    </>
  );
}

function Register({
  subject,
  current,
  close,
}: Closable & { subject?: string; current?: SchemaVersion }) {
  const [form, bind] = useForm({
    subject: subject ?? "",
    type: current?.schema_type ?? "AVRO",
    schema: current?.schema ?? "",
  });
  const [checked, setChecked] = useState<{ schema: string; problems: string[] }>();
  const submit = (dry_run: boolean) =>
    call<Registration>("POST", path`/subjects/${form.subject}/versions`, {
      schema: form.schema,
      schema_type: form.type,
      references: current?.references ?? [],
      dry_run,
    });
  const check = () =>
    submit(true)
      .then(
        (it) => (it.is_compatible ? [] : ["The schema is not compatible", ...it.messages]),
        (error) => [error.message],
      )
      .then((problems) => setChecked({ schema: form.schema, problems }));
  const run = async () => {
    const { id } = await submit(false);
    go(to.subject(form.subject));
    return `Registered with schema id ${id}.`;
  };
  const file = { AVRO: "schema.avsc", PROTOBUF: "schema.proto" }[form.type] ?? "schema.json";
  return (
    <Change
      title={subject ? `A new version of ${subject}` : "Register a schema"}
      verb="Register"
      command={useCli()("schema", "register", form.subject || "SUBJECT", file)}
      run={run}
      close={close}
    >
      {!subject && (
        <div class="fields">
          <Field label="Subject" required placeholder="orders-value" {...bind("subject")} />
          <Field label="Type" choices={Object.entries(TYPES)} {...bind("type")} />
        </div>
      )}
      <Field label="Schema" lines={12} required {...bind("schema")} />
      {subject && (
        <div>
          <button type="button" onClick={check}>
            Check compatibility
          </button>
        </div>
      )}
      {checked?.schema === form.schema &&
        (checked.problems.length ? (
          <Notice tone="warning">
            {checked.problems.slice(0, 6).map((it) => (
              <p key={it}>{sentence(it.slice(0, 400))}</p>
            ))}
          </Notice>
        ) : (
          <Notice>The schema is compatible.</Notice>
        ))}
    </Change>
  );
}

const LEVELS: Record<string, string> = {
  BACKWARD: "A new schema must read the records of the latest version.",
  BACKWARD_TRANSITIVE: "A new schema must read the records of all versions.",
  FORWARD: "The latest version must read the records of a new schema.",
  FORWARD_TRANSITIVE: "All versions must read the records of a new schema.",
  FULL: "Both backward and forward, with the latest version.",
  FULL_TRANSITIVE: "Both backward and forward, with all versions.",
  NONE: "Any schema is accepted, even one that breaks consumers.",
};

function SetCompatibility({
  subject,
  current,
  close,
}: Closable & { subject: string; current?: string | null }) {
  const [level, setLevel] = useState(current ?? "BACKWARD");
  const run = () =>
    call("PUT", path`/subjects/${subject}/compatibility`, { level }).then(
      () => `${subject} is now ${level}.`,
    );
  return (
    <Change
      title={`Set the compatibility of ${subject}`}
      verb="Save"
      command={useCli()("schema", "compatibility", subject, "--set", level)}
      run={run}
      close={close}
    >
      <Field
        label="Level"
        choices={Object.keys(LEVELS)}
        hint={LEVELS[level]}
        value={level}
        set={setLevel}
      />
    </Change>
  );
}
