// Users, ACLs and quotas, and the explanation of an access decision.

import { useState } from "preact/hooks";
import { call, path, query, usePoll } from "../api";
import type {
  AccessExplanation,
  AclList,
  AclRow,
  QuotaList,
  QuotaRow,
  UserList,
} from "../api-types";
import {
  Action,
  Change,
  type Closable,
  Field,
  type Words,
  useCli,
  useForm,
} from "../components/forms";
import {
  Badge,
  Card,
  Empty,
  Loaded,
  NeedsDescribe,
  Notice,
  PageHeader,
  Tabs,
  currentTab,
} from "../components/layout";
import { List, useList } from "../components/table";
import { MISSING, byteRate, rate, sentence, visible } from "../format";
import { useClusterDenial, useMayDescribe } from "../session";

const TABS = ["Users", "ACLs", "Quotas"];

export function Access() {
  const tab = currentTab(TABS);
  const denial = useClusterDenial(tab === "Quotas" ? "alter-configs" : "alter");
  const [label, Create] = (
    {
      Users: ["Add user", SetPassword],
      ACLs: ["Add ACL", AddAcl],
      Quotas: ["Add quota", SetQuota],
    } as const
  )[tab as "Users"];
  if (!useMayDescribe()) return <NeedsDescribe title="Access" />;
  return (
    <>
      <PageHeader title="Access">
        {tab === "ACLs" && (
          <Action label="Allow a producer or consumer" denial={denial}>
            {(close) => <AddPreset close={close} />}
          </Action>
        )}
        <Action label={label} icon="plus" class="primary" denial={denial}>
          {(close) => <Create close={close} />}
        </Action>
      </PageHeader>
      <Tabs tabs={TABS} />
      {tab === "Users" ? (
        <Users denial={denial} />
      ) : tab === "ACLs" ? (
        <Acls denial={denial} />
      ) : (
        <Quotas denial={denial} />
      )}
    </>
  );
}

type Denial = { denial?: string };

function Users({ denial }: Denial) {
  const cli = useCli();
  return (
    <List
      poll={useList<UserList>("/users", {}, 10_000)}
      noun="users"
      rows={(data) => data.users}
      id={(it) => it.name}
      empty={
        <Empty icon="access" title="No users yet">
          <p>
            Users authenticate with SCRAM on listeners that require it. On other listeners every
            client is User:ANONYMOUS.
          </p>
        </Empty>
      }
      columns={[
        { name: "User", sort: "name", cell: (it) => it.name },
        { name: "Mechanisms", class: "fill muted", cell: (it) => it.mechanisms.join(", ") },
        {
          name: "(Actions)",
          class: "number",
          cell: ({ name }) => (
            <>
              <Action label="Change password" class="quiet" denial={denial}>
                {(close) => <SetPassword user={name} close={close} />}
              </Action>
              <Action label="Delete" class="quiet" denial={denial}>
                {(close) => (
                  <Change
                    title={`Delete the user ${name}`}
                    verb="Delete"
                    confirm={name}
                    command={cli("user", "delete", name)}
                    run={() => call("DELETE", path`/users/${name}`).then(() => `Deleted ${name}.`)}
                    close={close}
                  >
                    <p>The user's connections are closed. The user's ACLs remain.</p>
                  </Change>
                )}
              </Action>
            </>
          ),
        },
      ]}
    />
  );
}

function SetPassword({ user, close }: Closable & { user?: string }) {
  const [{ name, password }, bind] = useForm({ name: user ?? "", password: "" });
  const run = () => call("PUT", path`/users/${name}`, { password }).then(() => `Saved ${name}.`);
  return (
    <Change
      title={user ? `Change the password of ${user}` : "Add a user"}
      verb="Save"
      command={useCli()(
        "user",
        "create",
        name || "NAME",
        "--password-file",
        "FILE",
        ...(user ? ["--replace"] : []),
      )}
      run={run}
      close={close}
    >
      {!user && <Field label="Name" required {...bind("name")} />}
      <Field
        label="Password"
        type="password"
        required
        hint="If the user exists, this ends the user's connections and sessions."
        {...bind("password")}
      />
    </Change>
  );
}

const RESOURCES = ["topic", "group", "cluster", "transactional-id"];
const OPERATIONS = [
  "read",
  "write",
  "create",
  "delete",
  "alter",
  "describe",
  "describe-configs",
  "alter-configs",
  "idempotent-write",
  "cluster-action",
];
const principalOf = (text: string) => (text.includes(":") ? text : `User:${text}`);
const nameOf = (it: { resource: string; name: string }) =>
  it.resource === "cluster" ? "kafka-cluster" : it.name;
const aclFlags = (it: AclRow): Words => [
  `--${it.permission}`,
  it.principal,
  it.host !== "*" && ["--host", it.host],
  "--operation",
  it.operation,
  `--${it.resource}`,
  it.resource !== "cluster" && it.name,
  it.pattern === "prefixed" && "--prefixed",
];
const target = (it: AclRow) =>
  it.resource === "cluster"
    ? "the cluster"
    : it.pattern === "prefixed"
      ? `${it.resource}s that begin with ${it.name}`
      : it.name === "*"
        ? `all ${it.resource}s`
        : `${it.resource} ${it.name}`;
const describe = (it: AclRow) =>
  visible(
    `${it.permission} ${it.principal} to ${it.operation === "all" ? "do everything on" : it.operation} ${target(it)}`,
  );

function Acls({ denial }: Denial) {
  const [poll, cli] = [useList<AclList>("/acls", {}, 10_000), useCli()];
  if (poll.error?.status === 409)
    return (
      <Card>
        <Empty icon="access" title="Authorization is off">
          <p>
            Every client may do everything. To enforce ACLs, enable authorization in the brokers'
            configuration; see docs/user/acls.md.
          </p>
        </Empty>
      </Card>
    );
  return (
    <>
      {poll.data && <Explain />}
      <List
        poll={poll}
        noun="ACLs"
        rows={(data) => data.acls}
        id={(it) => JSON.stringify(it)}
        empty={
          <Empty icon="access" title="No ACLs yet">
            <p>
              Only super users have access, unless the brokers allow everything that no ACL covers.
            </p>
          </Empty>
        }
        columns={[
          { name: "Principal", cell: (it) => it.principal },
          {
            name: "Permission",
            cell: (it) => (
              <Badge tone={it.permission === "allow" ? "accent" : undefined}>{it.permission}</Badge>
            ),
          },
          { name: "Operation", cell: (it) => it.operation },
          { name: "Resource", class: "fill", cell: target },
          { name: "From host", cell: (it) => (it.host === "*" ? "any" : it.host) },
          {
            name: "(Actions)",
            class: "number",
            cell: (it) => (
              <Action label="Remove" class="quiet" denial={denial}>
                {(close) => (
                  <Change
                    title="Remove an ACL"
                    verb="Remove"
                    isDestructive
                    command={cli("acl", "delete", aclFlags(it))}
                    run={() => call("DELETE", `/acls${query(it)}`).then(() => "Removed the ACL.")}
                    close={close}
                  >
                    <p>The cluster will no longer {describe(it)}.</p>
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

function Explain() {
  const [form, bind] = useForm({ principal: "", operation: "read", resource: "topic", name: "" });
  const [question, setQuestion] = useState<string | null>(null);
  const poll = usePoll<AccessExplanation>(question, 0);
  const submit = (event: Event) => {
    event.preventDefault();
    setQuestion(
      `/acls/explain${query({ ...form, principal: principalOf(form.principal), name: nameOf(form) })}`,
    );
  };
  return (
    <Card title="May this user do that?">
      <form class="body stack" onSubmit={submit}>
        <div class="fields">
          <Field label="User" required placeholder="alice" {...bind("principal")} />
          <Field label="Operation" choices={OPERATIONS} {...bind("operation")} />
          <Field label="Resource" choices={RESOURCES} {...bind("resource")} />
          {form.resource !== "cluster" && (
            <Field label="Name" required placeholder="orders" {...bind("name")} />
          )}
          <button class="last">Check</button>
        </div>
        {question && (
          <Loaded poll={poll}>
            {(it) => (
              <Notice tone={it.is_allowed ? undefined : "warning"}>
                <b>{sentence(it.decision)}</b> {sentence(it.reason)}
                <pre class="wrapped">{visible(it.remedy)}</pre>
              </Notice>
            )}
          </Loaded>
        )}
      </form>
    </Card>
  );
}

function AddAcl({ close }: Closable) {
  const [form, bind] = useForm({
    permission: "allow",
    principal: "",
    host: "",
    operation: "read",
    resource: "topic",
    pattern: "literal",
    name: "",
  });
  const acl = {
    ...form,
    principal: principalOf(form.principal),
    host: form.host || "*",
    name: nameOf(form),
    pattern: form.resource === "cluster" ? "literal" : form.pattern,
  };
  return (
    <Change
      title="Add an ACL"
      verb="Add"
      command={useCli()("acl", "create", aclFlags(acl))}
      run={() => call("POST", "/acls", acl).then(() => "Added the ACL.")}
      close={close}
    >
      <div class="fields">
        <Field label="User" required placeholder="alice, or *" {...bind("principal")} />
        <Field label="Permission" choices={["allow", "deny"]} {...bind("permission")} />
        <Field label="Operation" choices={[...OPERATIONS, "all"]} {...bind("operation")} />
      </div>
      <div class="fields">
        <Field label="Resource" choices={RESOURCES} {...bind("resource")} />
        {form.resource !== "cluster" && (
          <>
            <Field
              label="Match"
              choices={[
                ["literal", "This name"],
                ["prefixed", "This prefix"],
              ]}
              {...bind("pattern")}
            />
            <Field label="Name" required placeholder="orders, or *" {...bind("name")} />
          </>
        )}
      </div>
      <Field label="From host" placeholder="Any" {...bind("host")} />
      {form.principal && acl.name && <p>The cluster will {describe(acl)}.</p>}
    </Change>
  );
}

function AddPreset({ close }: Closable) {
  const [{ user, role, topic, pattern, group, transactionalId }, bind] = useForm({
    user: "",
    role: "producer",
    topic: "",
    pattern: "literal",
    group: "",
    transactionalId: "",
  });
  const acl = (operation: string, resource: string, name: string): AclRow => ({
    permission: "allow",
    principal: principalOf(user),
    host: "*",
    operation,
    resource,
    pattern,
    name,
  });
  const [operation, resource, name] =
    role === "producer" ? ["write", "transactional-id", transactionalId] : ["read", "group", group];
  // The wildcard covers the subjects too. A prefix such as `orders-` would match those of `orders`.
  const isTooWide = pattern === "prefixed" && /-(k|ke|key|v|va|val|valu|value)?$/.test(topic);
  const subjects =
    topic === "*" || isTooWide
      ? []
      : pattern === "prefixed"
        ? [topic]
        : [`${topic}-key`, `${topic}-value`];
  const acls = [
    acl(operation, "topic", topic),
    ...(name ? [acl(operation, resource, name)] : []),
    ...[...new Set(["read", operation])].flatMap((operation) =>
      subjects.map((it) => acl(operation, "topic", `/subjects/${it}`)),
    ),
  ];
  const run = async () => {
    for (const it of acls) await call("POST", "/acls", it);
    return "Added the ACLs.";
  };
  return (
    <Change
      title="Allow a producer or consumer"
      verb="Add"
      command={useCli()(
        "acl",
        "create",
        "--allow",
        principalOf(user),
        `--${role}`,
        "--topic",
        topic,
        !!name && [`--${resource}`, name],
        pattern === "prefixed" && "--prefixed",
      )}
      run={run}
      close={close}
    >
      <div class="fields">
        <Field label="User" required placeholder="alice" {...bind("user")} />
        <Field label="Role" choices={["producer", "consumer"]} {...bind("role")} />
      </div>
      <div class="fields">
        <Field label="Topic" required placeholder="orders" {...bind("topic")} />
        {role === "producer" ? (
          <Field label="Transactional id" placeholder="None" {...bind("transactionalId")} />
        ) : (
          <Field label="Group" required {...bind("group")} />
        )}
        <Field
          label="Match"
          choices={[
            ["literal", "These names"],
            ["prefixed", "These prefixes"],
          ]}
          {...bind("pattern")}
        />
      </div>
      {user && topic && (
        <div class="muted">
          {acls.map((it) => (
            <p key={describe(it)}>{sentence(describe(it))}</p>
          ))}
        </div>
      )}
    </Change>
  );
}

const QUOTAS: [string, string, (value: number) => string][] = [
  ["producer_byte_rate", "Produce", byteRate],
  ["consumer_byte_rate", "Fetch", byteRate],
  ["request_percentage", "Request time", (value) => `${value}%`],
  ["controller_mutation_rate", "Partition changes", rate],
  ["connection_creation_rate", "New connections", rate],
];

function Quotas({ denial }: Denial) {
  return (
    <List
      poll={useList<QuotaList>("/quotas", {}, 10_000)}
      noun="quotas"
      rows={(data) => data.quotas}
      id={(it) => JSON.stringify([it.user, it.client_id, it.ip])}
      empty={
        <Empty icon="access" title="No quotas">
          <p>A quota limits the traffic of a user, a client id or an IP address on each broker.</p>
        </Empty>
      }
      columns={[
        { name: "User", cell: (it) => it.user ?? MISSING },
        { name: "Client id", cell: (it) => it.client_id ?? MISSING },
        { name: "IP address", cell: (it) => it.ip ?? MISSING },
        ...QUOTAS.map(([name, label, format]) => ({
          name: label,
          class: "number",
          cell: (it: QuotaRow) => (it.values[name] == null ? MISSING : format(it.values[name])),
        })),
        {
          name: "(Actions)",
          class: "number",
          cell: (it) => (
            <Action label="Edit" class="quiet" denial={denial}>
              {(close) => <SetQuota quota={it} close={close} />}
            </Action>
          ),
        },
      ]}
    />
  );
}

function SetQuota({ quota, close }: Closable & { quota?: QuotaRow }) {
  const [entity, bindEntity] = useForm({
    user: quota?.user ?? "",
    client_id: quota?.client_id ?? "",
    ip: quota?.ip ?? "",
  });
  const [limits, bind] = useForm(
    Object.fromEntries(QUOTAS.map(([name]) => [name, String(quota?.values[name] ?? "")])),
  );
  const changed = Object.entries(limits).filter(
    ([name, value]) => value !== String(quota?.values[name] ?? ""),
  );
  const named = Object.entries(entity).filter(([, name]) => name);
  const flags = named
    .map(([kind, name]) => `${kind.replace("_", "-")}:${name === "<default>" ? "*" : name}`)
    .join(",");
  const [cli, set, removed] = [
    useCli(),
    changed.filter(([, value]) => value),
    changed.filter(([, value]) => !value),
  ];
  const commands = [
    set.length > 0 &&
      cli(
        "quota",
        "set",
        flags,
        set.map((it) => it.join("=")),
      ),
    removed.length > 0 &&
      cli(
        "quota",
        "remove",
        flags,
        removed.map(([name]) => name),
      ),
  ];
  const run = async () => {
    if (set.some(([, value]) => !(Number(value) > 0)))
      throw new Error("A quota must be a number above 0.");
    const values = Object.fromEntries(
      changed.map(([name, value]) => [name, value ? Number(value) : null]),
    );
    await call("PATCH", "/quotas", {
      user: entity.user || null,
      client_id: entity.client_id || null,
      ip: entity.ip || null,
      values,
    });
    return "Saved the quotas.";
  };
  return (
    <Change
      title={
        quota ? `Quotas of ${Object.values(entity).filter(Boolean).join(", ")}` : "Add a quota"
      }
      verb="Save"
      isBlocked={changed.length === 0}
      command={commands.filter(Boolean).join("\n")}
      run={run}
      close={close}
    >
      {!quota && (
        <>
          <div class="fields">
            <Field label="User" {...bindEntity("user")} />
            <Field label="Client id" {...bindEntity("client_id")} />
            <Field label="IP address" {...bindEntity("ip")} />
          </div>
          <p class="muted">
            Name a user, a client id, both, or an IP address. {"<default>"} applies to all that have
            no quota of their own.
          </p>
        </>
      )}
      {QUOTAS.filter(([name]) => (name === "connection_creation_rate") === !!entity.ip).map(
        ([name, label, format]) => (
          <Field
            key={name}
            label={`${label} (${name})`}
            placeholder="Unlimited"
            hint={Number(limits[name]) > 0 ? format(Number(limits[name])) : undefined}
            {...bind(name)}
          />
        ),
      )}
    </Change>
  );
}
