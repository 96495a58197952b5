/**
 * The known faults of the runtime that the simulation has to find.
 *
 * @module
 */

/** A known fault: an edit of one symbol of the runtime. */
export interface Mutant {
  /** What the runtime does wrong with this fault. */
  readonly name: string;
  readonly file: string;
  /** The function, the constant or the member of a class that is edited: `DeliveryManager.#finish`. */
  readonly symbol: string;
  /** The code that is replaced. Its tokens stand exactly once in the symbol. */
  readonly text: string;
  readonly instead: string;
}

const backlog = "runtime/backlog.ts";
const intake = "runtime/intake.ts";
const manager = "runtime/delivery_manager.ts";
const settler = "runtime/settler.ts";
const worker = "runtime/worker.ts";

/** Faults that the simulation has to find: each takes away one thing that the runtime is careful about. */
export const MUTANTS: readonly Mutant[] = [
  {
    name: "acknowledges although the write it depends on failed",
    file: settler,
    symbol: "Settler.#writeFailed",
    text: `const decision =`,
    instead: `const decision = { settlement: { kind: "ack" }, localDelayMs: 0 } ??`,
  },
  {
    name: "settles after its lease is over",
    file: settler,
    symbol: "Settler.send",
    text: `active.lost || active.lease?.over);`,
    instead: `active.lost);`,
  },
  {
    name: "starts a handler after its lease is over",
    file: manager,
    symbol: "DeliveryManager.#start",
    text: `active.lease?.over`,
    instead: `false`,
  },
  {
    name: "settles a delivery that was lost",
    file: manager,
    symbol: "DeliveryManager.#finish",
    text: `if (active.state !== "working") {`,
    instead: `if (active.state !== "working" && !active.lost) {`,
  },
  {
    name: "forgets to give back what shutdown catches unfinished",
    file: manager,
    symbol: "DeliveryManager.giveBackAll",
    text: `this.#cutOff(active, { kind: "shutdown" }, stopped());`,
    instead: `active.abort(stopped());`,
  },
  {
    name: "forgets to give back what waits for a handler",
    file: manager,
    symbol: "DeliveryManager.#returnUnstarted",
    text: `this.#conclude(active, { kind: "shutdown" }, cause)`,
    instead: `this.#leave(active)`,
  },
  {
    name: "does not send the settlements of a tick",
    file: worker,
    symbol: "Worker.#endTick",
    text: `this.#manager.sendSettles();`,
    instead: ``,
  },
  {
    name: "loses the settlements of a batch behind the first",
    file: "runtime/settle_batch.ts",
    symbol: "settleBatch",
    text: `batch.forEach((settling, at) => {`,
    instead: `batch.slice(0, 1).forEach((settling, at) => {`,
  },
  {
    name: "takes a batch that throws for settled",
    file: "runtime/settle_batch.ts",
    symbol: "settleBatch",
    text: `Promise.reject(error));`,
    instead: `Promise.resolve("settled" as const));`,
  },
  {
    name: "is not woken when a handler ends",
    file: manager,
    symbol: "DeliveryManager.#finish",
    text: `this.#owner.wake();`,
    instead: ``,
  },
  {
    name: "is not woken after a receive that was rejected",
    file: worker,
    symbol: "Worker.#subscribe",
    text: `.then(() => this.#pump())`,
    instead: ``,
  },
  {
    name: "does not tell a handler that its message is taken away",
    file: "runtime/active_delivery.ts",
    symbol: "ActiveDelivery.abort",
    text: `this.#controller?.abort(this.#aborted);`,
    instead: ``,
  },
  {
    name: "is not woken when a lease is lost",
    file: manager,
    symbol: "DeliveryManager.leaseLost",
    text: `; this.#owner.wake();`,
    instead: `;`,
  },
  {
    name: "is not woken when a settle was answered",
    file: settler,
    symbol: "Settler.settleAnswered",
    text: `this.#owner.wake()`,
    instead: ``,
  },
  {
    name: "is not woken when a settle failed",
    file: settler,
    symbol: "Settler.settleFailed",
    text: `this.#owner.wake()`,
    instead: ``,
  },
  {
    name: "extends a lease while it settles",
    file: settler,
    symbol: "Settler.send",
    text: `active.lease?.stop()`,
    instead: ``,
  },
  {
    name: "does not keep the lease of a message whose write failed",
    file: settler,
    symbol: "Settler.#writeFailed",
    text: `active.lease?.start()`,
    instead: ``,
  },
  {
    name: "receives on while it backs off",
    file: worker,
    symbol: "Worker.#pump",
    text: `intake.backOffs === 0`,
    instead: `true`,
  },
  {
    name: "goes on receiving after the end of receiving",
    file: worker,
    symbol: "Worker.#pump",
    text: `!intake.receiving.aborted`,
    instead: `true`,
  },
  {
    name: "ends before a receive under way has returned what it took",
    file: worker,
    symbol: "Worker.#settleUp",
    text: `receives > 0`,
    instead: `false`,
  },
  {
    name: "stops for good when a receive is rejected",
    file: worker,
    symbol: "Worker.#backOff",
    text: `intake.backOffs--;`,
    instead: ``,
  },
  {
    name: "settles twice when a settle fails",
    file: settler,
    symbol: "Settler.settleFailed",
    text: `if (codeOf(error) === "settle_write_failed" && cause !== "writeFailed") {`,
    instead: `if (cause !== "writeFailed") {`,
  },
  {
    name: "drops its local delays at the end of receiving",
    file: settler,
    symbol: "Settler.endLocalDelays",
    text: `active.afterLocalDelay?.(true)`,
    instead: `this.#owner.leave(active)`,
  },
  {
    name: "keeps its local delays beyond the end of receiving",
    file: settler,
    symbol: "Settler.endLocalDelays",
    text: `active.afterLocalDelay?.(true)`,
    instead: ``,
  },
  {
    name: "does not count a failed delivery",
    file: "runtime/decide.ts",
    symbol: "failed",
    text: `attempts: counted`,
    instead: `attempts: subject.reconciled`,
  },
  {
    name: "retries once more than allowed",
    file: "runtime/decide.ts",
    symbol: "failed",
    text: `if (counted >= options.maxAttempts || codeOf(`,
    instead: `if (counted > options.maxAttempts || codeOf(`,
  },
  {
    name: "lets a handler's late result settle",
    file: manager,
    symbol: "DeliveryManager.#finish",
    text: `if (active.state !== "working") {`,
    instead: `if (active.state !== "working" && active.state !== "settling") {`,
  },
  {
    name: "does not free the slot of a handler past its time-out",
    file: manager,
    symbol: "DeliveryManager.#start",
    text: `this.#cutOff(active, { kind: "failed", error }, error);`,
    instead: `this.#busySlots++; this.#cutOff(active, { kind: "failed", error }, error);`,
  },
  {
    name: "lets a handler run past its time-out",
    file: manager,
    symbol: "DeliveryManager.#start",
    text: `active.deadline = deadlines.at(active.startedAtMs + timeoutMs, () => {`,
    instead: `active.deadline = deadlines.at(active.startedAtMs + timeoutMs * 1e6, () => {`,
  },
  {
    name: "renews a lease only once",
    file: "runtime/lease.ts",
    symbol: "LeaseKeeper.#extend",
    text: `; this.start()`,
    instead: ``,
  },
  {
    name: "reads a lease on the wall clock all the time",
    file: "runtime/lease.ts",
    symbol: "overAtMs",
    text: `return untilMs - clock.now() + clock.elapsed();`,
    instead: `return untilMs;`,
  },
  {
    name: "ignores the end of the time for stopping",
    file: worker,
    symbol: "Worker.stop",
    text: `this.#overrun()`,
    instead: `{}`,
  },
  {
    name: "lets a second stop lengthen the first one's time",
    file: "runtime/shutdown.ts",
    symbol: "earlierOf",
    text: `Math.min(plan.endsAtMs, other?.endsAtMs ?? Infinity)`,
    instead: `plan.endsAtMs`,
  },
  {
    name: "measures durations on the wall clock",
    file: "transports/kit/deadlines.ts",
    symbol: "Deadlines.at",
    text: `const entry = new Entry(`,
    instead: `atMs += this.#clock.now() - (this.wall ??= this.#clock.now());
    const entry = new Entry(`,
  },
  {
    name: "waits for ever for a receive that hangs",
    file: intake,
    symbol: "RECEIVE_GRACE_MS",
    text: `30_000`,
    instead: `1e12`,
  },
  {
    name: "waits for ever for an open that hangs",
    file: "runtime/connection.ts",
    symbol: "OPEN_TIMEOUT_MS",
    text: `30_000`,
    instead: `1e12`,
  },
  {
    name: "waits for ever for a subscribe that hangs",
    file: intake,
    symbol: "SUBSCRIBE_TIMEOUT_MS",
    text: `30_000`,
    instead: `1e12`,
  },
  {
    name: "waits for ever for the answer to a settle",
    file: "runtime/settle_batch.ts",
    symbol: "SETTLE_TIMEOUT_MS",
    text: `30_000`,
    instead: `1e12`,
  },
  {
    name: "runs one handler too many",
    file: backlog,
    symbol: "Backlog.startReady",
    text: `> this.#asking`,
    instead: `>= this.#asking`,
  },
  {
    name: "asks for slots that were promised to another receive",
    file: worker,
    symbol: "Worker.#pump",
    text: `- intake.promised`,
    instead: ``,
  },
  {
    name: "does not bound the settles without an answer",
    file: manager,
    symbol: "DeliveryManager.free",
    text: `maxSettling - this.#settler.settling`,
    instead: `Infinity`,
  },
  {
    name: "forgets a loss that comes before the delivery",
    file: manager,
    symbol: "DeliveryManager.lost",
    text: `this.#lostEarly.set(delivery, cause)`,
    instead: ``,
  },
  {
    name: "gives a handler nothing of its message's data",
    file: "runtime/handler.ts",
    symbol: "runHandler",
    text: `? at.data`,
    instead: `? {}`,
  },
  {
    name: "drops its active deliveries after a fatal error",
    file: worker,
    symbol: "Worker.#backOff",
    text: `return this.#onFatal?.()`,
    instead: `return this.#overrun(), this.#onFatal?.()`,
  },
  {
    name: "runs a handler although the broker counted up to the cap",
    file: "runtime/examine.ts",
    symbol: "examine",
    text: `isNeverSettled`,
    instead: `false && isNeverSettled`,
  },
  {
    name: "gives every request to stop a time of its own",
    file: "runtime/shutdown.ts",
    symbol: "ShutdownBudget.request",
    text: `planShutdown(nowMs, timeoutMs, this.#current(nowMs))`,
    instead: `planShutdown(nowMs, timeoutMs)`,
  },
  {
    name: "leaves a publish behind when it closes",
    file: "runtime/babel_queue.ts",
    symbol: "BabelQueue.#close",
    text: `this.#publisher.close();`,
    instead: ``,
  },
  {
    name: "leaves a timer behind when it closes",
    file: "runtime/babel_queue.ts",
    symbol: "BabelQueue.#close",
    text: `this.#deadlines.close();`,
    instead: ``,
  },
  {
    name: "leaves a listener on the user's signal",
    file: "runtime/worker_pool.ts",
    symbol: "WorkerPool.run",
    text: `signal?.removeEventListener("abort", stop);`,
    instead: ``,
  },
  {
    name: "says nothing when a lease is lost",
    file: manager,
    symbol: "DeliveryManager.leaseLost",
    text: `this.#report.leaseLost(active, error)`,
    instead: ``,
  },
  {
    name: "says nothing when a message is dropped",
    file: "runtime/reporter.ts",
    symbol: "Reporter.#settled",
    text: `this.#counts.dropped++`,
    instead: `if (cause === "failed") return; this.#counts.dropped++`,
  },
  {
    name: "reports a publish without an answer as one that failed",
    file: "runtime/publisher.ts",
    symbol: "Publisher.#send",
    text: `sent && codeOf(error) === "publish_uncertain"`,
    instead: `false`,
  },
];
