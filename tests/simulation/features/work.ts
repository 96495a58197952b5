/**
 * Describes a simulated message: how its handler must behave, and what has happened to it so far.
 *
 * @module
 */

/** Each kind has its own URN and handler. A `parent` is a job that waits for its parts. */
export type WorkKind = "plain" | "job" | "parent" | "batch" | "tick";

/** Most messages belong to the big tenant. Numbered tenants are added by `tenants.ts`. */
export type Tenant = "big" | "small" | `${"slow" | "hanging"} ${number}`;

/** The plan and the history of one message id. Its duplicates, retries and timers all share it. */
export class Work {
  /** Its index in `world.works`. A job returns it as its result. */
  readonly n: number;
  readonly tenant: Tenant;
  kind: WorkKind = "plain";
  queue: string;
  publishAtMs: number;
  key: string;
  /** How long its handler takes. */
  durationMs: number;
  /** The handler does not finish before this time, unless it is aborted. */
  hangsUntilMs = 0;
  /** How long the handler goes on after an abort. */
  overrunMs = 0;
  /** The faked size of a large body, or 0 for an ordinary body. */
  bytes = 0;
  /** How many more runs fail in the handler, and how many in the middleware after the handler. */
  failures = 0;
  failedCommits = 0;
  /** Makes the next `times` runs throw a `RateLimitError`, as for an HTTP 429. */
  tooManyRequests: { times: number; readonly forMs: number; readonly keyOnly: boolean } | undefined;
  /** For a parent: its parts, which are published with it. */
  parts: readonly Work[] = [];
  parent: Work | undefined;
  /** True when no worker has a handler for its URN. */
  isUnknown = false;
  isCancelable = false;
  /** True if its handler kills the worker's process. */
  crashesWorker = false;

  // The remaining fields record what happens during the simulation.
  /** The message id. Undefined until the message is published. */
  id: string | undefined;
  /** True once it has reached the broker. */
  hasArrived = false;
  /** When it was last moved into the _line_, a fair queue's backlog in the companion store. */
  movedAtMs: number | undefined;
  /** The name of the worker that made that move. */
  movedBy: string | undefined;
  /** True from that move until it next reaches the broker. */
  isInLine = false;
  /** True once two copies of it may exist at the same time. */
  mayHaveDuplicate = false;
  /** True once its cancellation has been requested. */
  isCancelled = false;
  /** The number of handlers that are running it now. */
  running = 0;
  /** True once its handler has succeeded, even if the middleware then failed. */
  hasReturned = false;
  hasFailedCommit = false;
  /** True once a worker has emitted `handled` or `tickSkipped` for it. */
  isHandled = false;
  isDeadLettered = false;
  /** Set when a worker reports a failure that it will not retry. An ack then sets `isDropped`. */
  hasFailedForGood = false;
  isDropped = false;
  /** True if its job has no final state, because a companion outage outlasted its worker. */
  isLeftWaiting = false;

  constructor(n: number, tenant: Tenant, queue: string, publishAtMs: number, durationMs: number) {
    this.n = n;
    this.tenant = tenant;
    this.queue = queue;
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

  /** True if an idempotency record or claim, or a tick's lease, may stop a delivery's run. */
  get mayBeSkipped(): boolean {
    return this.mayHaveDuplicate || this.hasFailedCommit || this.kind === "tick";
  }

  get hasEnded(): boolean {
    return this.isHandled || this.isDeadLettered || this.isDropped;
  }

  get data(): Readonly<Record<string, string | number>> {
    // The decoder scans a body for long integers. Including one ends a large body's scan early.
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
