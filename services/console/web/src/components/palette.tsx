// Ctrl-K: finds a page, topic, group or client.

import { useState } from "preact/hooks";
import { query, usePoll } from "../api";
import type { ClientList, GroupList, TopicList } from "../api-types";
import { visible } from "../format";
import { go, to } from "../router";
import { useMayInspect } from "../session";
import { type Closable, Dialog } from "./forms";
import { Icon, type IconName } from "./icon";
import { Empty } from "./layout";

export function Palette({ pages, close }: Closable & { pages: { id: IconName; title: string }[] }) {
  const [text, setText] = useState("");
  const [selected, setSelected] = useState(0);
  const search = (resource: string, isAllowed = true) =>
    text && isAllowed ? resource + query({ q: text, limit: 5 }) : null;
  const topics = usePoll<TopicList>(search("/topics"), 0).data?.topics ?? [];
  const groups = usePoll<GroupList>(search("/groups"), 0).data?.groups ?? [];
  const clients = usePoll<ClientList>(search("/clients", useMayInspect()), 0).data?.clients ?? [];
  const result = (icon: IconName, kind: string, name: string, href: string) => ({
    icon,
    kind,
    name,
    href,
  });
  const results = [
    ...topics.map((it) => result("topics", "Topic", it.name, to.topic(it.name))),
    ...groups.map((it) => result("groups", "Group", it.group, to.group(it.group))),
    ...clients.map((it) => result("clients", "Client", it.client_id, to.client(it.client_id))),
    ...pages.map((it) => result(it.id, "Page", it.title, `#/${it.id}`)),
  ].filter((it) => it.name.toLowerCase().includes(text.toLowerCase()));
  const current = Math.min(selected, results.length - 1);
  const open = (href: string) => {
    close();
    go(href);
  };
  const onKeyDown = (event: KeyboardEvent) => {
    const step = { ArrowDown: 1, ArrowUp: results.length - 1 }[event.key];
    if (results.length === 0 || (step === undefined && event.key !== "Enter")) return;
    event.preventDefault();
    if (step === undefined) open(results[current].href);
    else setSelected((current + step) % results.length);
  };
  return (
    <Dialog title="Search" kind="palette" close={close}>
      <input
        role="combobox"
        aria-label="Search"
        aria-expanded
        aria-controls="results"
        aria-activedescendant={current < 0 ? undefined : `result-${current}`}
        placeholder="Find a topic, group, client or page"
        value={text}
        onKeyDown={onKeyDown}
        onInput={(event) => {
          setText(event.currentTarget.value);
          setSelected(0);
        }}
      />
      <ul id="results" role="listbox" aria-label="Results">
        {results.map((it, at) => (
          <li
            key={at}
            id={`result-${at}`}
            role="option"
            aria-selected={at === current}
            onClick={() => open(it.href)}
            onPointerMove={() => setSelected(at)}
          >
            <Icon name={it.icon} tone="muted" />
            <span class="grow">{visible(it.name)}</span>
            <span class="muted">{it.kind}</span>
          </li>
        ))}
      </ul>
      {results.length === 0 && <Empty>Nothing has such a name.</Empty>}
    </Dialog>
  );
}
