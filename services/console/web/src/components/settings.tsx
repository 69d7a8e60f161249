// The settings of a topic or group, with their sources.

import { useState } from "preact/hooks";
import { call, path } from "../api";
import type { Setting } from "../api-types";
import { bytes, millis, visible } from "../format";
import { param } from "../router";
import { Action, Change, Check, type Closable, Field, useCli } from "./forms";
import { Badge, Card } from "./layout";
import { FilterInput, Table } from "./table";

interface Owner {
  kind: "topic" | "group";
  name: string;
}

/** A duration or size in readable units. */
function meaning(name: string, value: string | null): string {
  if (!value || !/\.(ms|bytes)$/.test(name) || !/^-?\d+$/.test(value)) return "";
  if (value === "-1" || value === "9223372036854775807") return "unlimited";
  return Number(value) < 1000
    ? ""
    : name.endsWith("ms")
      ? millis(Number(value))
      : bytes(Number(value));
}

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
          { name: "(Meaning)", class: "muted fill", cell: (it) => meaning(it.name, it.value) },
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
  const run = async () => {
    await call("PATCH", path`/${kind}s/${name}`, {
      configs: { [setting.name]: resets ? null : value },
    });
    return `Changed ${setting.name}.`;
  };
  const command = useCli()(
    kind,
    "alter",
    name,
    resets ? ["--reset", setting.name] : ["--set", `${setting.name}=${value}`],
  );
  return (
    <Change title={`Change ${setting.name}`} verb="Save" command={command} run={run} close={close}>
      {!resets && (
        <Field label="Value" value={value} set={setValue} hint={meaning(setting.name, value)} />
      )}
      {setting.source === kind && (
        <Check label="Use the default again" checked={resets} set={setResets} />
      )}
      <p class="muted">
        From <code>{visible(setting.value || "empty")}</code> to{" "}
        {resets ? "the default" : <code>{visible(value || "empty")}</code>}, for {kind}{" "}
        {visible(name)}.
      </p>
    </Change>
  );
}
