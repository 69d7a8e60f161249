// The state of a view is in the URL's fragment, which works behind any path prefix.

import { useEffect, useState } from "preact/hooks";
import { type Params, path, query } from "./api";

function parse() {
  const [route, search] = location.hash.slice(1).split("?");
  return { route: route || "/", params: new URLSearchParams(search) };
}

/** The decoded segments of the current route. The caller renders again when the URL changes. */
export function useRoute(): string[] {
  const [, setHash] = useState(location.hash);
  useEffect(() => {
    const update = () => setHash(location.hash);
    addEventListener("hashchange", update);
    // The URL may have changed between the first render and this effect.
    update();
    return () => removeEventListener("hashchange", update);
  }, []);
  try {
    return parse().route.split("/").slice(1).map(decodeURIComponent);
  } catch {
    return ["unknown"];
  }
}

export const param = (name: string, fallback = "") => parse().params.get(name) ?? fallback;

/** The current URL with some parameters changed. */
export function withParams(changes: Params): string {
  const { route, params } = parse();
  return `#${route}${query({ ...Object.fromEntries(params), ...changes })}`;
}

/** Changes parameters without adding an entry to the browser's history. */
export const setParams = (changes: Params) => location.replace(withParams(changes));

export const go = (href: string) => location.assign(href);

export const to = {
  topic: (name: string, params: Params = {}) => path`#/topics/${name}` + query(params),
  group: (id: string) => path`#/groups/${id}`,
  queue: (id: string) => path`#/queues/${id}`,
  client: (id: string) => path`#/clients/${id}`,
  subject: (name: string) => path`#/schemas/${name}`,
  broker: (id: number | string) => path`#/brokers/${id}`,
  incident: (id: string) => `#/latency${query({ incident: id })}`,
};
