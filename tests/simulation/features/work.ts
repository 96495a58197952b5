/**
 * The messages of a history: what each makes its handler do, and what has become of it.
 *
 * @module
 */

/** Each kind has its own URN and handler. A `parent` is a job that waits for its parts. */
export type WorkKind = "plain" | "job" | "parent" | "batch" | "tick";

/** Most messages belong to the big tenant. Only a fleet has those with a number. */
export type Tenant = "big" | "small" | `${"slow" | "hanging"} ${number}`;

/** One message id. Its duplicates, retries and timers are all the same work. */
export class Work {
  readonly n: number;
  readonly tenant: Tenant;
  kind: WorkKind = "plain";
  publishAtMs: number;
  /** The key with which it is published. */
  key: string;
  durationMs: number;
  /** No run of it ends before this time. */
  hangsUntilMs = 0;
  /** The size that its body claims to have. */
  bytes = 0;
  /** The numbers of its next runs that fail in the handler, and in the middleware after it. */
  failures = 0;
  failedCommits = 0;
  /** The answer of the partner to its next runs. */
  tooManyRequests: { times: number; readonly forMs: number; readonly keyOnly: boolean } | undefined;
  /** For a parent: its parts, which are published with it. */
  parts: readonly Work[] = [];
  parent: Work | undefined;
  /** True when no worker has a handler for its URN. */
  isUnknown = false;
  isCancelable = false;
  /** True when its handler ends the process. */
  crashesWorker = false;

  id: string | undefined;
  /** True once it has reached the broker. */
  hasArrived = false;
  /** When it was last moved into the line of a fair queue. */
  movedAtMs: number | undefined;
  /** True once two copies of it may exist side by side. */
  hasTwin = false;
  /** True once a cancel of it was asked for. */
  isCancelled = false;
  /** The number of its handlers that run now. */
  running = 0;
  hasReturned = false;
  hasFailedCommit = false;
  isHandled = false;
  isDeadLettered = false;
  /** True once a worker has reported a failure that it does not retry, and then once that message is acknowledged. */
  hasFailedForGood = false;
  isDropped = false;
  /** True when its job has no final state, because its worker did not outlive an outage of the companion. */
  isLeftWaiting = false;

  constructor(n: number, tenant: Tenant, publishAtMs: number, durationMs: number) {
    this.n = n;
    this.tenant = tenant;
    this.key = `key-${n}`;
    this.publishAtMs = publishAtMs;
    this.durationMs = durationMs;
  }

  get isJob(): boolean {
    return this.kind === "job" || this.kind === "parent";
  }

  get urn(): string {
    return urnOf(this.isUnknown ? "unknown" : this.kind);
  }

  /** True when a delivery of it may meet a mark, a claim or the lease of a tick. */
  get mayBeSkipped(): boolean {
    return this.hasTwin || this.hasFailedCommit || this.kind === "tick";
  }

  get hasEnded(): boolean {
    return this.isHandled || this.isDeadLettered || this.isDropped;
  }

  get data(): Readonly<Record<string, string | number>> {
    // The search for long integers would run over the whole claimed size, unless it meets such digits.
    const digits = this.bytes > 0 && { digits: ",12345678901234567890," };
    return { n: this.n, tenant: this.tenant, ...digits };
  }

  toString(): string {
    return `#${this.n} (${this.kind}, ${this.tenant})`;
  }
}

export function urnOf(kind: WorkKind | "unknown"): string {
  return `urn:babel:work:${kind}`;
}
