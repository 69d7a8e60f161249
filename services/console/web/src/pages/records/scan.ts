// Loads records page by page. A search continues until it has a page of matches, or is stopped.

import { useEffect, useState } from "preact/hooks";
import { POLL_MS, type Params, get, path, pause, query } from "../../api";
import type { RecordPage, RecordRow } from "../../api-types";

export const MAX_ROWS = 2000;
const PAGE_ROWS = 50;
/** A live view keeps fewer rows, because it renders them again and again. */
const LIVE_ROWS = 200;

export const position = (row: RecordRow) => `${row.partition}/${row.offset}`;

export class Scan {
  rows: RecordRow[] = [];
  /** The last response, with the cursor to continue from. */
  page?: RecordPage;
  isBusy = true;
  error?: string;
  warnings: string[] = [];
  scannedRecords = 0;
  scannedBytes = 0;
  /** The offsets that arrived too fast for the live view. */
  skipped = 0n;
  /** Whether the live view has dropped old rows, so that the cursor no longer follows the last. */
  hasDropped = false;
  readonly source = {};
  private tail?: string;
  private running?: AbortController;

  constructor(
    private topic: string,
    private selection: Params,
    private changed: () => void,
  ) {}

  private async read(params: Params, signal: AbortSignal) {
    const resource = path`/topics/${this.topic}/records` + query({ ...this.selection, ...params });
    const page = await get<RecordPage>(resource, signal);
    this.error = undefined;
    this.warnings = [...new Set([...this.warnings, ...page.warnings])];
    this.scannedRecords += page.scanned_records;
    this.scannedBytes += page.scanned_bytes;
    return page;
  }

  more = async () => {
    const { signal } = (this.running = new AbortController());
    const wanted = Math.min(MAX_ROWS, this.rows.length + PAGE_ROWS);
    this.isBusy = true;
    try {
      do {
        this.changed();
        this.page = await this.read(
          { cursor: this.page?.cursor, limit: wanted - this.rows.length },
          signal,
        );
        this.tail ??= this.page.tail;
        // A search finds records partition by partition.
        const sign = this.selection.from === "end" ? -1 : 1;
        const isOnePartition = /^\d+$/.test(String(this.selection.partition));
        this.rows = [...this.rows, ...this.page.records];
        if (!isOnePartition)
          this.rows.sort((a, b) => sign * (Number(a.timestamp) - Number(b.timestamp)));
      } while (this.page.cursor && this.rows.length < wanted);
    } catch (error) {
      if (!signal.aborted) this.error = (error as Error).message;
    }
    this.isBusy = false;
    this.changed();
  };

  stop = () => this.running?.abort();

  async follow(signal: AbortSignal) {
    for (await pause(POLL_MS / 4); !signal.aborted; await pause(POLL_MS)) {
      if (this.tail === undefined) continue;
      try {
        const page = await this.read({ after: this.tail, limit: 100 }, signal);
        this.tail = page.tail;
        this.skipped += BigInt(page.remaining_offsets);
        const rows = [...page.records, ...this.rows];
        this.rows = rows.slice(0, Math.max(LIVE_ROWS, this.rows.length));
        this.page = { ...this.page!, hidden_offsets: page.hidden_offsets };
        this.hasDropped ||= this.rows.length < rows.length;
      } catch (error) {
        if (!signal.aborted) this.error = (error as Error).message;
      }
      this.changed();
    }
  }
}

export function useScan(topic: string | null, selection: Params, isLive: boolean): Scan {
  const [, setVersion] = useState(0);
  const create = () => new Scan(topic ?? "", selection, () => setVersion((it) => it + 1));
  const [scan, setScan] = useState(create);
  useEffect(() => {
    if (topic === null) return;
    let current: Scan | undefined;
    const restart = () => {
      current?.stop();
      setScan((current = create()));
      current.more();
    };
    restart();
    addEventListener("refresh", restart);
    return () => {
      removeEventListener("refresh", restart);
      current?.stop();
    };
  }, [topic, query(selection)]);
  useEffect(() => {
    const following = new AbortController();
    if (isLive) scan.follow(following.signal);
    return () => following.abort();
  }, [scan, isLive]);
  return scan;
}
