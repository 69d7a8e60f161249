// The building blocks of a page.

import { type ComponentChildren, Fragment } from "preact";
import { useEffect } from "preact/hooks";
import type { Poll, Reply } from "../api";
import { MISSING, clock, sentence, visible, zone } from "../format";
import { param } from "../router";
import { useMayDescribe } from "../session";
import { Icon, type IconName } from "./icon";

export type Children = { children?: ComponentChildren };
export type Tone = "good" | "warning" | "critical" | "accent";

export function PageHeader({
  title,
  parent,
  badge,
  children,
}: Children & { title: string; parent?: string; badge?: ComponentChildren }) {
  useEffect(() => void (document.title = `${visible(title)} · Corelog`), [title]);
  return (
    <header class="page-header">
      {parent && (
        <>
          <a class="crumb" href={`#/${parent.toLowerCase()}`}>
            {parent}
          </a>
          <span class="crumb" aria-hidden="true">
            /
          </span>
        </>
      )}
      <h1>{visible(title)}</h1>
      {badge}
      <span class="grow" />
      {children}
    </header>
  );
}

export function Card({
  title,
  aside,
  children,
}: Children & { title?: string; aside?: ComponentChildren }) {
  return (
    <section class="card">
      {title && (
        <header>
          <h2>{title}</h2>
          {aside}
        </header>
      )}
      {children}
    </section>
  );
}

/** Names with their values. A pair that is `false` is left out. */
type Pairs = ([string, ComponentChildren] | false)[];
const present = (pairs: Pairs) => pairs.filter((pair) => pair !== false);

export function Stats({ items }: { items: Pairs }) {
  return (
    <dl class="card stats">
      {present(items).map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

export function Properties({ items }: { items: Pairs }) {
  return (
    <dl class="properties">
      {present(items).map(([name, value], at) => (
        <Fragment key={at}>
          <dt>{visible(name)}</dt>
          <dd>{value ?? MISSING}</dd>
        </Fragment>
      ))}
    </dl>
  );
}

export function Badge({ tone, children }: Children & { tone?: Tone }) {
  const icon = tone === "good" ? "check" : tone === "accent" ? undefined : tone;
  return (
    <span class={`badge ${tone ?? ""}`}>
      {icon && <Icon name={icon} />}
      {children}
    </span>
  );
}

export function Notice({ tone, children }: Children & { tone?: "warning" | "critical" }) {
  return (
    <div class={`notice ${tone ?? ""}`} role={tone === "critical" ? "alert" : "status"}>
      <Icon name={tone ?? "notice"} />
      <div class="grow">{children}</div>
    </div>
  );
}

export function Empty({ icon, title, children }: Children & { icon?: IconName; title?: string }) {
  return (
    <div class={icon ? "empty" : "empty small"}>
      {icon && <Icon name={icon} />}
      {title && <strong>{title}</strong>}
      {children}
    </div>
  );
}

export function Meter({ share, tone = "", children }: Children & { share: number; tone?: string }) {
  const width = `${Math.min(100, 100 * share || 0)}%`;
  return (
    <>
      <span class={`meter ${tone}`} aria-hidden="true">
        <span style={{ width }} />
      </span>
      {children && <span class="reading">{children}</span>}
    </>
  );
}

export function Link({ href, name }: { href: string; name: string }) {
  return (
    <a href={href} title={visible(name)}>
      {name ? visible(name) : <i>no name</i>}
    </a>
  );
}

/** Links to the first few names, and the number of the others. */
export function Names({
  names,
  href,
  most = 2,
  total = names.length,
}: {
  names: string[];
  href: (name: string) => string;
  most?: number;
  /** The number of all names, if `names` has only some. */
  total?: number;
}) {
  if (names.length === 0) return <span class="muted">{MISSING}</span>;
  const rest = names.slice(most);
  return (
    <span class="names">
      {names.slice(0, most).map((name, at) => (
        <Fragment key={name}>
          {at > 0 && ", "}
          <Link href={href(name)} name={name} />
        </Fragment>
      ))}
      {rest.length > 0 && (
        <span class="muted" title={visible(rest.slice(0, 50).join(", "))}>
          {" "}
          +{total - most}
        </span>
      )}
    </span>
  );
}

export const currentTab = (tabs: string[]) =>
  tabs.find((tab) => tab.toLowerCase() === param("tab")) ?? tabs[0];

export function Tabs({ tabs }: { tabs: string[] }) {
  const route = location.hash.split("?")[0];
  return (
    <nav class="tabs" aria-label="Sections">
      {tabs.map((tab) => (
        <a
          key={tab}
          href={`${route}?tab=${tab.toLowerCase()}`}
          aria-current={tab === currentTab(tabs) ? "page" : undefined}
        >
          {tab}
        </a>
      ))}
    </nav>
  );
}

/** Renders the data of `poll`, or says why there is none, and whether it is stale or partial. */
export function Loaded<T>({
  poll,
  children,
}: {
  poll: Poll<T>;
  children: (data: Reply<T>) => ComponentChildren;
}) {
  const { data, error } = poll;
  if (!data && !error)
    return (
      <div class="empty loading" role="status">
        Loading…
      </div>
    );
  if (!data) {
    const [icon, title]: [IconName, string] =
      error!.status === 403
        ? ["lock", "You do not have permission to see this"]
        : error!.status === 404
          ? ["search", "Not found"]
          : ["warning", "This could not be loaded"];
    return (
      <Card>
        <Empty icon={icon} title={title}>
          <p>{sentence(error!.message)}</p>
        </Empty>
      </Card>
    );
  }
  return (
    <>
      {error && (
        <Notice tone="warning">
          This is the state at {clock(poll.at!)} {zone}. {sentence(error.message)} Retrying.
        </Notice>
      )}
      <Warnings warnings={data.warnings} />
      {children(data)}
    </>
  );
}

export function Warnings({ warnings }: { warnings: string[] }) {
  if (warnings.length === 0) return null;
  const more = warnings.length > 3 ? ` And ${warnings.length - 3} more.` : "";
  return <Notice tone="warning">{visible(warnings.slice(0, 3).join(" ")) + more}</Notice>;
}

/** Renders a page that needs the describe permission on the cluster. */
export function NeedsDescribe({ title, children }: Children & { title: string }) {
  if (useMayDescribe()) return <>{children}</>;
  return (
    <>
      <PageHeader title={title} />
      <Card>
        <Empty icon="lock" title="You do not have permission to see this">
          <p>
            This page needs the describe permission on the cluster. You can still open your{" "}
            <a href="#/topics">topics</a> and <a href="#/groups">groups</a>.
          </p>
        </Empty>
      </Card>
    </>
  );
}
