// What the browser remembers for each cluster.

import { useEffect, useState } from "preact/hooks";
import { useSession } from "./session";

/** A value in local storage, which all of its users on the page share. */
export function useStored<T>(name: string, initial: T) {
  const [key, [, setVersion]] = [`${useSession().cluster_id} ${name}`, useState(0)];
  useEffect(() => {
    const update = () => setVersion((it) => it + 1);
    addEventListener("storage", update);
    return () => removeEventListener("storage", update);
  }, []);
  const store = (value: T) => {
    localStorage.setItem(key, JSON.stringify(value));
    dispatchEvent(new Event("storage"));
  };
  try {
    return [(JSON.parse(localStorage.getItem(key) ?? "null") as T) ?? initial, store] as const;
  } catch {
    // The browser's settings can forbid local storage.
    return [initial, store] as const;
  }
}
