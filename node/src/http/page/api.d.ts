// The parts of the routes' responses that the page reads. Only the type checker uses this file.
// The Rust types of the same names document the fields.

type Verdict = "healthy" | "degraded" | "down";

interface FoundNode {
  id: number;
  address: string;
  status?: NodeStatus;
  error?: string;
}

interface NodeStatus {
  id: number;
  cluster: string;
  version: string;
  role: string;
  uptime_s: number;
  committed_index: number | null;
  applied_index: number | null;
  members: { id: number; voter: boolean; promote: boolean }[];
  waiting_for: string[];
  snapshot_transfers?: TransferStatus[];
  disk?: { free_bytes: number; longest_sync_us: number };
  /** An application may use this field for something other than the members' names. */
  names?: unknown;
}

interface TransferStatus {
  peer: string;
  sends: boolean;
  snapshot: string;
  bytes: number;
  length: number;
  broken: boolean;
  age_s: number;
}

interface Resources {
  id: number;
  disk: {
    state_bytes: number;
    log_bytes: number;
    log_share_bytes: number;
    for_new_data_bytes: number;
    write_delay_ms: number;
  } | null;
  memory: {
    limit_bytes: number | null;
    entry_bytes: number;
    entry_share_bytes: number;
    table_bytes: number;
    table_share_bytes: number | null;
  };
  files: { open: number | null; limit: number | null; replicas: number; replica_limit: number | null };
}

interface Recent {
  id: number;
  now_ms: number;
  resident_bytes: number | null;
  writes: [second: number, totals: [done: number, micros: number, failed: number]][];
  outages: [from_ms: number, to_ms: number | null][];
  events: { at_ms: number; is_fault: boolean; text: string }[];
}

interface GroupMap {
  verdict: Verdict;
  brief: string;
  bears_failures: number;
  places: GroupPlace[];
  leaderless: number[];
  too_few_replicas: number[];
  moving: number[];
  silent: number[];
  behind?: number[];
  misfits: string[];
  undialled?: string[];
  differing?: string[];
  refusing?: string[];
  overdue?: string[];
  failed_commands?: string[];
  reported_faults?: string[];
  reported_warnings?: string[];
  uncompared?: string[];
  unraised?: string[];
}

interface GroupPlace {
  group: number;
  leader: number | null;
  voters: number[];
  working: number[];
  bytes?: number | null;
  writes_per_s?: number;
  reads_per_s?: number;
}

interface PlanStatus {
  replicas: number;
  nodes: { id: number; zone: string | null; state: "up" | "draining" | "drained" }[];
  groups: PlannedGroup[];
}

interface PlannedGroup {
  group: number;
  is_complete: boolean;
  is_settled: boolean;
  wanted: number[];
  voters: number[];
}

interface Resize {
  groups: number;
  goal: number | null;
  is_split: boolean;
  slots_left: number;
  bytes_moved: number;
  bytes_left: number;
  bytes_per_s: number;
  moving: { first: number; last: number; from: number; to: number } | null;
  obstacle: string | null;
}

interface Drain {
  node: number;
  groups: number[];
  votes: boolean;
  answers: boolean;
}

interface Activity {
  findings: string[];
  reads: RequestSummary;
  writes: RequestSummary;
  nodes: { id: number; reads: RequestSummary; writes: RequestSummary; syncs_per_s: number; sync_ms: number | null }[];
  missing_nodes: number[];
  shows_keys: boolean;
  operations: HotSpot[];
  callers: HotSpot[];
  keys: HotSpot[];
  prefixes: HotSpot[];
  groups: HotSpot[];
  slow: SlowRequest[];
  admin: AdminRequest[];
  history: PastLatency[];
}

type Stage = "queue" | "forward" | "commit" | "apply" | "confirm" | "query" | "response";
type StageMillis = Record<Stage, number>;

interface RequestSummary {
  per_s: number;
  failed_per_s: number;
  bytes_per_s: number;
  p50_ms: number | null;
  p99_ms: number | null;
  max_ms: number | null;
  stages: StageMillis;
}

interface HotSpot {
  name: string;
  group: number | null;
  reads_per_s: number;
  writes_per_s: number;
  bytes_per_s: number;
  mean_ms: number;
  share: number;
}

interface SlowRequest {
  node: number;
  age_ms: number;
  operation: string;
  key: string | null;
  caller: string | null;
  group: number | null;
  outcome: string;
  request_bytes: number;
  response_bytes: number;
  took_ms: number;
  stages: StageMillis;
}

interface AdminRequest {
  node: number;
  age_ms: number;
  operation: string;
  summary: string | null;
  caller: string | null;
  outcome: string;
}

interface PastLatency {
  age_s: number;
  reads_per_s: number;
  failed_per_s: number;
  read_p50_ms: number | null;
  read_p99_ms: number | null;
  write_p50_ms: number | null;
  write_p99_ms: number | null;
}
