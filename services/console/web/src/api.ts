// Requests to /api/v1, and the hook that polls them.

import { useEffect, useState } from "preact/hooks";

export type Params = Record<string, string | number | boolean | null | undefined>;

export class ApiError extends Error {
  constructor(
    message: string,
    readonly status: number,
  ) {
    super(message);
  }
}

export function query(params: Params): string {
  const entries = Object.entries(params).filter(
    ([, value]) => value != null && value !== "" && value !== false,
  );
  const text = new URLSearchParams(
    entries.map(([name, value]) => [name, String(value)]),
  ).toString();
  return text && `?${text}`;
}

/** A template tag that escapes the names in a path. */
export function path(parts: TemplateStringsArray, ...names: (string | number)[]): string {
  return String.raw(parts, ...names.map(encodeURIComponent));
}

/** Relative, so that the console works behind a path prefix. */
export const apiUrl = (resource: string) => new URL(`api/v1${resource}`, document.baseURI).href;

/** The schema files in use, by format. The server keeps one only briefly, and then needs it again. */
export const schemaFiles = new Map<string, unknown>();

/** A `body` that is a string is sent as it is. Rejects with an `ApiError`. */
export async function send(
  method: string,
  resource: string,
  body?: unknown,
  signal?: AbortSignal,
  isRetry = false,
): Promise<Response> {
  const headers = { "Content-Type": "application/json", "X-Requested-With": "corelog" };
  const text = typeof body === "string" ? body : JSON.stringify(body);
  const response = await fetch(apiUrl(resource), { method, headers, body: text, signal }).catch(
    () => {
      throw new ApiError("The console's server is not reachable.", 0);
    },
  );
  if (response.ok) return response;
  if (response.status === 410 && !isRetry) {
    for (const format of new URL(apiUrl(resource)).searchParams.values()) {
      if (schemaFiles.has(format)) await send("POST", "/formats", schemaFiles.get(format), signal);
    }
    return send(method, resource, body, signal, true);
  }
  if (response.status === 401) dispatchEvent(new Event("signed-out"));
  const error = await response.json().catch(() => ({ message: `Status ${response.status}` }));
  throw new ApiError(error.message, response.status);
}

export type Reply<T> = T & { warnings: string[] };

export async function call<T = unknown>(
  method: string,
  resource: string,
  body?: unknown,
  signal?: AbortSignal,
): Promise<Reply<T>> {
  return (await send(method, resource, body, signal)).json();
}

export const get = <T>(resource: string, signal?: AbortSignal) =>
  call<T>("GET", resource, undefined, signal);

/** Makes every open view load again, after a change. */
export const refresh = () => dispatchEvent(new Event("refresh"));

/** Resolves after `ms`, and then only once the tab is visible. */
export async function pause(ms: number): Promise<void> {
  await new Promise((resolve) => setTimeout(resolve, ms));
  while (document.hidden) {
    await new Promise((resolve) =>
      document.addEventListener("visibilitychange", resolve, { once: true }),
    );
  }
}

export const POLL_MS = 2000;
const MAX_POLL_MS = 20_000;
/** The polls of a page may together use 2 % of a core. */
const PAUSE_PER_RESPONSE_TIME = 150;

export interface Poll<T> {
  /** The last response. It stays while the next one loads, and if that fails. */
  data?: Reply<T>;
  error?: ApiError;
  /** When `data` arrived. */
  at?: number;
  /** The same for all responses of one request, until the user changes something. */
  source?: object;
  /** The resource that `data` belongs to. It is the previous one until the new one has loaded. */
  resource?: string;
}

type Load<T> = (signal: AbortSignal, previous?: Reply<T>) => Promise<Reply<T>>;

/**
 * Loads `resource` now and every `everyMs` (0 for once). Slow responses lengthen the interval,
 * which bounds the load that a page puts on a large cluster.
 */
export function usePoll<T>(resource: string | null, everyMs = POLL_MS, load?: Load<T>): Poll<T> {
  const [state, setState] = useState<Poll<T>>({});
  const [revision, setRevision] = useState(0);
  useEffect(() => {
    const bump = () => setRevision((it) => it + 1);
    addEventListener("refresh", bump);
    return () => removeEventListener("refresh", bump);
  }, []);
  useEffect(() => {
    if (resource === null) return setState({});
    const source = new AbortController();
    const { signal } = source;
    (async () => {
      let data: Reply<T> | undefined;
      let previousMs = 0;
      while (!signal.aborted) {
        const start = performance.now();
        try {
          data = await (load ? load(signal, data) : get<T>(resource, signal));
          if (!signal.aborted) setState({ data, at: Date.now(), source, resource });
        } catch (caught) {
          const error = caught as ApiError;
          const isTemporary = error.status === 0 || error.status >= 429;
          if (!signal.aborted)
            setState((old) => (data && isTemporary ? { ...old, error } : { error }));
          // Each denial is an entry in the audit log.
          if (error.status === 403 || error.status === 409) return;
        }
        if (everyMs === 0) return;
        // A single slow response does not indicate a high cost.
        const elapsedMs = performance.now() - start;
        const costMs = Math.min(elapsedMs, previousMs);
        previousMs = elapsedMs;
        await pause(Math.max(everyMs, Math.min(MAX_POLL_MS, PAUSE_PER_RESPONSE_TIME * costMs)));
      }
    })();
    return () => source.abort();
  }, [resource, revision]);
  return state;
}
