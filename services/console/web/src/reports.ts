// The parts of the `inspect` crate's reports that the API passes on and the pages use.

export type HistoryPoint = { at_ms: number } & Partial<Record<HistoryField, number>>;
export type HistoryField =
  "bytes_in" | "bytes_out" | "records_in" | "requests" | "errors" | "lag" | "lag_seconds";

export interface HeatmapColumn {
  start_unix_us: number;
  counts: number[];
}
export interface CauseTotal {
  cause: string;
  requests: number;
  total_ms: number;
}
export interface Rebalance {
  at_ms: number;
  duration_ms: number | null;
  generation: number;
  members: number;
  cause: string;
  client_id: string | null;
}
interface Rates {
  bytes_in: number;
  bytes_out: number;
}

export interface ShardStats {
  shard: number;
  busy: number;
  connections: number;
  partitions: number;
  requests: number;
  rates: Rates;
  journal: { writes: number; bytes: number; write_seconds: number; stalls: number };
  hottest: { topic: string; partition: number; rates: Rates }[];
}

export interface ShardBusy {
  shard: number;
  tasks: { name: string; busy_ms: number }[];
}
export interface BrokerStatus {
  id: number;
  address: string | null;
  rack: string | null;
  is_up: boolean;
  is_cordoned: boolean;
  leaders: number;
  replicas: number;
  out_of_sync: number;
}
export interface DiskReport {
  state: string;
  reason: string | null;
  free_bytes: number;
  total_bytes: number;
}
export interface CoordinatorStatus {
  id: number | null;
  address: string;
  is_controller: boolean;
  is_voter: boolean;
  is_up: boolean;
  log_end_offset: number | null;
}
export interface PartitionSet {
  count: number;
  examples: string[];
}
export interface BalancerMove {
  topic: string;
  partition: number;
  from: number[];
  to: number[];
  reason: string;
  copied_bytes: number;
  total_bytes: number;
  seconds_left: number | null;
  obstacle: string | null;
}

export interface BalancerReport {
  mode: string;
  state: string;
  moving: number;
  moves: BalancerMove[];
  queued_moves: number;
  queued_bytes: number;
  stalls: { goal: string; reason: string }[];
  brokers: { id: number; note: string | null }[];
  pinned_partitions: number;
}

export interface Reassignment {
  topic: string;
  partition: number;
  adding: number[];
  removing: number[];
  copied_bytes: number;
  total_bytes: number;
  blocked: string | null;
}

export interface Connection {
  broker: number;
  shard: number;
  id: number;
  address: string;
  listener: string;
  user: string;
  client_id: string;
  software_name: string;
  software_version: string;
  opened_ms: number;
  requests: number;
  bytes_received: number;
  bytes_sent: number;
  errors: number;
  last_error: string | null;
  throttled_ms: number;
  produce_latency: { count: number; total_us: number };
  api_versions: Record<string, number>;
  topics: { name: string; produced: boolean; consumed: boolean }[];
  closed: { at_ms: number; reason: string } | null;
}

export interface Telemetry {
  instance_id: string;
  metrics: { name: string; broker: number | null; value: number }[];
}

export interface RequestTrace {
  id: number;
  api: string;
  client_id: string;
  request_bytes: number;
  topic: string | null;
  partition: number | null;
  offset: string | null;
  start_unix_us: number;
  total_ms: number;
  usual_ms: number;
  stages: { stage: string; duration_ms: number }[];
  causes: { cause: string; duration_ms: number; evidence: { text: string } }[];
}

export interface Incident {
  id: string;
  broker: number;
  shard: number;
  cause: string;
  victims: number;
  explanation: string;
  advice: string;
  slowest: RequestTrace[];
  events: {
    track: string;
    name: string;
    start_unix_us: number;
    duration_ms: number;
    bytes: number;
  }[];
}

export interface LagFinding {
  cause: string;
  summary: string;
  evidence: string;
  remedy: string;
  topic: string;
  partition: number;
  partitions: number;
}

interface MirrorLag {
  name: string;
  state: string;
  lag_records: number | null;
  lag_ms: number | null;
}

export interface MirrorStatus extends MirrorLag {
  phase: string;
  partition_count: number;
  partitions: { reason?: string }[];
}

export interface LinkStatus extends MirrorLag {
  bootstrap: string;
  obstacles: { subject: string; reason: string }[];
  topics: MirrorStatus[];
}

export interface TableStatus {
  name: string;
  state: string;
  error: string | null;
  lag: number | null;
  committed_ms: number;
  rows: number;
  files: number;
  bytes: number;
  bad_records: number;
  gaps: number;
  new_gaps: number;
  last_gap: string | null;
  location: string | null;
  catalog: string | null;
}
