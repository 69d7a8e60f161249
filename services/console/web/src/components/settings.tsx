// The settings of a topic or group, with their sources.

import { useEffect, useState } from "preact/hooks";
import { call, path, usePoll } from "../api";
import type { Setting, TopicChange } from "../api-types";
import { bytes, millis, sentence, visible } from "../format";
import { param } from "../router";
import { Action, Change, Check, type Closable, Field, useCli } from "./forms";
import { Badge, Card, Notice } from "./layout";
import { FilterInput, Table } from "./table";

interface Owner {
  kind: "topic" | "group";
  name: string;
}

/** A duration or size in readable units. */
function meaning(name: string, value: string | null): string {
  if (!value || !/\.(ms|bytes)$/.test(name) || !/^-?\d+$/.test(value)) return "";
  if (value === "-1" || value === "9223372036854775807") return "unlimited";
  return Number(value) < 0
    ? ""
    : name.endsWith("ms")
      ? millis(Number(value))
      : bytes(Number(value));
}

/** Apache Kafka's descriptions contain HTML. */
const describe = (it: Setting) => (it.description ?? "").replace(/<[^>]*>|`/g, "");

export function Settings({
  settings,
  denial,
  ...owner
}: Owner & { settings: Setting[]; denial?: string }) {
  const isOwn = (it: Setting) => Number(it.source === owner.kind);
  const rows = settings
    .filter((it) => it.name.includes(param("q")))
    .sort((a, b) => isOwn(b) - isOwn(a));
  return (
    <Card>
      <div class="toolbar">
        <FilterInput noun="settings" />
      </div>
      <Table
        rows={rows}
        id={(it) => it.name}
        empty={
          settings.length
            ? "No setting matches."
            : `You need the describe-configs permission on this ${owner.kind}.`
        }
        columns={[
          { name: "Setting", class: "mono whole", cell: (it) => it.name },
          { name: "Value", class: "mono", cell: (it) => it.value ?? "" },
          { name: "(Meaning)", class: "muted", cell: (it) => meaning(it.name, it.value) },
          {
            name: "Description",
            class: "muted fill",
            cell: (it) => (
              <span title={describe(it)}>
                {describe(it).replace("Accepted for compatibility and without effect", "No effect")}
              </span>
            ),
          },
          {
            name: "Source",
            cell: (it) => <Badge tone={isOwn(it) ? "accent" : undefined}>{it.source}</Badge>,
          },
          {
            name: "(Actions)",
            class: "number",
            cell: (it) =>
              !it.is_read_only && (
                <Action label="Edit" class="quiet" denial={denial}>
                  {(close) => <Edit {...owner} setting={it} close={close} />}
                </Action>
              ),
          },
        ]}
      />
    </Card>
  );
}

function Edit({ kind, name, setting, close }: Owner & Closable & { setting: Setting }) {
  const [value, setValue] = useState(setting.value ?? "");
  const [resets, setResets] = useState(false);
  const [resource, configs] = [path`/${kind}s/${name}`, { [setting.name]: resets ? null : value }];
  // The preview reads offsets from all leaders, so it waits for a pause in the typing.
  const [wanted, [settled, settle]] = [
    JSON.stringify({ configs, dry_run: true }),
    useState<string | null>(null),
  ];
  useEffect(() => {
    const timer = setTimeout(() => kind === "topic" && settle(wanted), 250);
    return () => clearTimeout(timer);
  }, [wanted]);
  const preview = usePoll<TopicChange>(settled, 0, (signal) =>
    call("PATCH", resource, settled, signal),
  );
  const isPreviewed = preview.resource === wanted;
  const deletions = isPreviewed ? preview.data!.deletions : [];
  const units = setting.name.endsWith(".ms")
    ? "Milliseconds, or a value such as 30s, 12h or 7d"
    : setting.name.endsWith(".bytes")
      ? "Bytes, or a value such as 64MiB or 10GiB"
      : "";
  const run = async () => {
    await call("PATCH", resource, { configs });
    return `Changed ${setting.name}.`;
  };
  const command = useCli()(
    kind,
    "alter",
    name,
    resets ? ["--reset", setting.name] : ["--set", `${setting.name}=${value}`],
  );
  return (
    <Change
      title={`Change ${setting.name}`}
      verb="Save"
      isBlocked={kind === "topic" && !isPreviewed}
      confirm={deletions.length > 0 ? name : undefined}
      command={command}
      run={run}
      close={close}
    >
      <p>{describe(setting)}</p>
      {!resets && (
        <Field
          label="Value"
          value={value}
          set={setValue}
          hint={[meaning(setting.name, value), units].filter(Boolean).join(" · ")}
        />
      )}
      {setting.source === kind && (
        <Check label="Use the default again" checked={resets} set={setResets} />
      )}
      <p class="muted">
        From <code>{visible(setting.value || "empty")}</code> to{" "}
        {resets ? "the default" : <code>{visible(value || "empty")}</code>}, for {kind}{" "}
        {visible(name)}.
      </p>
      {preview.error && <Notice tone="critical">{sentence(preview.error.message)}</Notice>}
      {deletions.map((it) => (
        <Notice key={it} tone="warning">
          {sentence(it)} This cannot be undone.
        </Notice>
      ))}
    </Change>
  );
}
