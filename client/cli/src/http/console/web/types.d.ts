// The JSON of the console's endpoints, for the type checker. Null means unknown.

export interface Overview {
  now_ms: number;
  surveyed_at_ms: number | null;
  checked_at_ms: number | null;
  check_interval_ms: number;
  continuous: boolean;
  error: string | null;
  scan_error: string | null;
  findings: Finding[];
  metastore: {cluster: string; term: number; members: Member[]} | null;
  member_loads: Record<string, number>;
  member_racks: Record<string, string | null>;
  bookies: Bookie[];
  totals: Totals | null;
  restoring_logs: number;
  abandoned_ledgers: number;
  unwritable_ledgers: number;
  backups: {archived_logs: number; behind_logs: number; archive_lag_ms: number | null; backup_age_ms: number | null} | null;
  tasks: Task[];
  events: ClusterEvent[];
}

export interface Finding {
  code: string;
  severity: 'unhealthy' | 'warning';
  text: string;
  logs: string[];
}

export interface Daemon {
  id: string;
  rack: string | null;
  version: string | null;
  capacity_bytes: number | null;
  free_bytes: number | null;
  certificate_ends_at_ms: number | null;
}

export interface Member extends Daemon {
  address: string;
  role: string;
  reachable: boolean;
}

export interface Bookie extends Daemon {
  address: string | null;
  state: string;
  down: boolean;
  registered: boolean;
  unresponsive: boolean;
  reason: string | null;
  group: string | null;
  ledgers: number;
  incomplete_ledgers: number;
  stored_bytes: number;
  warnings: string[];
  load: Rates | null;
}

export interface Latency {
  p50_ms: number | null;
  p99_ms: number | null;
}

export interface Rates {
  entries_per_second: number | null;
  bytes_per_second: number | null;
  read_bytes_per_second: number | null;
  write_latency: Latency;
  journal_latency: Latency;
  response_ms: number;
}

export interface Totals {
  logs: number;
  ledgers: number;
  records_per_second: number | null;
  bytes_per_second: number | null;
  under_replicated_bytes: number | null;
  under_replicated_logs: number;
  misplaced_logs: number;
  busiest_logs: LogStats[];
}

export interface Task {
  kind: 'repair' | 'drain' | 'placement' | 'rebalance';
  bookie: string | null;
  remaining_bytes: number;
  remaining_ledgers: number | null;
  progress: number;
  seconds_left: number | null;
  waits: {for_source: number; for_spare: number; for_delay: number; delay_ms: number};
}

export interface NamedBookie {
  id: string;
  name: string;
}

export type ClusterEvent = {time_ms: number} & (
  | {kind: 'availability'; available: boolean}
  | {kind: 'bookie'; id: string; name: string; state: string}
  | {kind: 'member'; address: string; reachable: boolean}
  | {kind: 'election'; address: string; term: number}
  | {kind: 'takeover'; log: string; epoch: number}
  | {kind: 'ensemble_change'; ledger: number; removed: NamedBookie[]; added: NamedBookie[]}
  | {kind: 'rebalance'; running: boolean}
  | {kind: 'recovered'}
  | {kind: 'repaired'}
);

/** A Unix time in milliseconds, and a value. */
export type Point = [number, number | null];

export interface Directory {
  path: string;
  capacity_bytes: number | null;
  free_bytes: number | null;
  writable: boolean;
  journal_latency: Latency;
}

export interface Replica {
  ledger: number;
  log: string | null;
  open: boolean;
  bytes: number | null;
  missing: boolean;
  under_replicated: boolean;
  misplaced: boolean;
}

export interface BookieDetails {
  certificate: string | null;
  certificate_renew_at_ms: number | null;
  load: (Rates & {directories: Directory[]; clients: string[]}) | null;
  ledger_count: number;
  ledgers: Replica[];
}

export interface LogStats {
  log: string;
  first: number;
  next: number | null;
  records: number | null;
  bytes: number | null;
  records_per_second: number | null;
  bytes_per_second: number | null;
  consumed_before: number | null;
  unconsumed_records: number | null;
  archived_before: number | null;
  unarchived_records: number | null;
  writer: string | null;
  open: boolean;
  abandoned: boolean;
  sealed: boolean;
  unavailable_segments: number;
  under_replicated_segments: number;
  misplaced_segments: number;
  takeover_obstacle: string | null;
}

export interface Consumer {
  cursor: string;
  logs: number;
  slowest_log: string;
  records_behind: number | null;
  missed: number | null;
}

export interface Log {
  log: string;
  first: number;
  next: number | null;
  records: number | null;
  gaps: {from: number; to: number}[];
  gap_at_takeover: boolean;
  bytes: number | null;
  error?: string;
  may_be_incomplete: boolean;
  segments: number;
  epoch: number;
  writer: string;
  announcement: string | null;
  open: boolean;
  sealed: boolean;
  restore?: {copied: number; records: number; locked: boolean};
  retention: {age_ms: number | null; bytes: number | null; ignores_cursors: boolean; archived_by?: string} | null;
}

export interface Replication {
  ensemble: number;
  write_quorum: number;
  ack_quorum: number;
  strict_racks: boolean;
  survive_rack_loss: boolean;
  group: string | null;
}

export interface Ledger extends Replication {
  ledger: number;
  state: string;
  last_entry: number | null;
  length_bytes: number | null;
  fragments: {first_entry: number; bookies: string[]}[];
}

export type Writer = 'connected' | 'none' | 'unknown';

/** A ledger with the fields that only its own page gets. */
export interface ShownLedger extends Ledger {
  writer?: Writer;
  namespace: string;
  log: string | null;
  owner: string;
  misplaced: boolean;
  created_at_ms: number;
  last_confirmed?: number;
  may_be_incomplete: boolean;
  /** The address of a bookie is null while it is down. */
  addresses: Record<string, string | null>;
  forced_end?: {by: string; at_ms: number; doubt: string};
  lost_entries?: {first_entry: number; last_entry: number; count: number}[];
}

export interface LedgerDetails {
  ledger: ShownLedger;
  missing_on: string[];
  unwritable: boolean;
  unreadable: boolean;
}

export interface LedgerRow {
  ledger: number;
  state: string;
  writer: Writer | null;
  namespace: string;
  log: string | null;
  owner: string;
  ensemble: number;
  write_quorum: number;
  ack_quorum: number;
  entries: number | null;
  bytes: number | null;
  under_replicated: boolean;
  misplaced: boolean;
  unwritable: boolean;
  unreadable: boolean;
}

export interface Segment {
  first: number;
  epoch: number;
  created_at_ms: number;
  ledger: Ledger | null;
  missing_on: string[];
  misplaced: boolean;
  abandoned: boolean;
}

export interface Takeover {
  epoch: number;
  position: number;
  time_ms: number;
  trimmed: boolean;
  writer: string | null;
}

export interface LogDetails {
  id: number;
  log: Log;
  stats: LogStats | null;
  options: Replication & {last_segment_survives_rack_loss: boolean; segment_bytes: number; segment_age_ms: number};
  cursors: {cursor: string; position: number; records_behind: number | null; missed: number | null; owner: string | null; holds_retention: boolean}[];
  takeovers: Takeover[];
  earlier_segments: number;
  segments: Segment[];
}

export interface LogRecord {
  position: number;
  epoch: number;
  time_ms: number;
  text?: string;
  base64?: string;
  bytes: number;
  truncated: boolean;
}

export interface Endpoints {
  overview: Overview;
  history: Record<string, Point[]>;
  bookie: BookieDetails;
  ledgers: {count: number; ledgers: LedgerRow[]};
  ledger: LedgerDetails;
  'log-stats': {count: number; logs: LogStats[]};
  cursors: {count: number; cursors: {log: string; cursor: string; position: number; records_behind: number | null; missed: number | null}[]};
  consumers: {count: number; consumers: Consumer[]; archivers: Consumer[]};
  log: LogDetails;
  records: LogRecord[];
}

export interface Page {
  title: string;
  element: HTMLElement;
  /** Shows the latest state. The signal aborts when a newer refresh begins. */
  refresh(overview: Overview, signal: AbortSignal): Promise<void>;
}

export type Child = Node | string | null | false;
export type Tone = 'good' | 'warn' | 'bad' | 'info' | 'plain';
