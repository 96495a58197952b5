/**
 * Connects a real client to the simulated broker. Each call is checked by `Rules`, and may throw,
 * reject or hang: `faults.strikes(name)` decides at random whether the named fault occurs now.
 *
 * @module
 */

import { ConnectionError } from "../../core/errors.ts";
import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import type {
  Capabilities,
  Outgoing,
  PublishOutcome,
  SignalOptions,
  SubscribeOptions,
  Subscription,
  Transport,
  TransportContext,
} from "../../transports/kit/transport.ts";
import type { Delivered } from "./delivered.ts";
import { Line } from "./line.ts";
import { publish } from "./publish.ts";
import { Rules } from "./rules.ts";
import { type Sender, SimSubscription } from "./subscription.ts";
import type { Host } from "./simulated_broker.ts";

/** The transport of one simulated process. */
export class SimTransport implements Transport {
  readonly name: string = "simulated";
  readonly capabilities: Capabilities;
  readonly policy: SettlementPolicy;
  readonly rules: Rules;
  /** The simulated network. `line.roundTrip` runs a function at the broker, with latency both ways. */
  readonly line: Line;
  readonly subscriptions: SimSubscription[] = [];
  /** Counts the deliveries on all subscriptions, to number them in order of arrival. */
  arrivals = 0;
  readonly #host: Host;
  /** Set once `open` has succeeded. */
  #context: TransportContext | undefined;
  #isClosed = false;

  constructor(host: Host) {
    this.#host = host;
    const { policy, broker } = host.simulated.plan;
    this.policy = policy;
    this.capabilities = {
      headers: true,
      publishDelay: { kind: "native" },
      order: "none",
      keys: host.flow !== undefined,
      nativeCount: broker.counting === "floor",
      versionGate: broker.gate,
      leases: broker.leaseMs !== null,
      peek: false,
      size: false,
    };
    this.line = new Line(host);
    this.rules = new Rules(host);
  }

  open(context: TransportContext, options: SignalOptions = {}): Promise<void> {
    const { faults, chance } = this.#host.simulated;
    this.rules.called("open");
    if (this.#context !== undefined) {
      this.rules.reportViolation("open once", "open was called again");
    }
    if (faults.strikes("open throws")) throw new ConnectionError("no socket");
    if (faults.strikes("open hangs")) {
      return new Promise((_, reject) => {
        // Half of the hangs ignore the abort signal.
        if (chance.hits(0.5)) return;
        options.signal?.addEventListener("abort", () => reject(new Error("aborted")), {
          once: true,
        });
      });
    }
    this.line.up = true;
    const isFatal = faults.strikes("open fatal");
    const refusal = isFatal || faults.strikes("open rejects")
      ? new ConnectionError("the broker refuses", { fatal: isFatal })
      : undefined;
    return this.line.roundTrip(() => {}, refusal ? { before: refusal } : {}).then(() => {
      this.#context = context;
    });
  }

  publish(
    queue: string,
    messages: readonly Outgoing[],
    options: SignalOptions = {},
  ): Promise<readonly PublishOutcome[]> {
    this.rules.called("publish");
    const { faults } = this.#host.simulated;
    if (faults.strikes("publish throws")) throw new ConnectionError("no channel to publish on");
    return publish(this.#host, this.line, queue, messages, options);
  }

  /** @param pushed Identifies the worker if it handles pushed (webhook) messages. */
  subscribe(queue: string, options: SubscribeOptions, pushed?: Sender): Promise<Subscription> {
    const { faults, time } = this.#host.simulated;
    const calledInStep = time.steps;
    this.rules.called("subscribe");
    if (faults.strikes("subscribe throws")) throw new ConnectionError("no channel");
    if (faults.strikes("subscribe hangs")) return new Promise(() => {});
    const isFatal = faults.strikes("subscribe fatal");
    const refusal = isFatal || faults.strikes("subscribe rejects")
      ? new ConnectionError("no such queue", { fatal: isFatal })
      : undefined;
    const response = this.line.roundTrip(() => {
      const subscription = new SimSubscription(this.#host, this, queue, options, pushed);
      this.subscriptions.push(subscription);
      return subscription;
    }, refusal ? { before: refusal } : {});
    return response.then((subscription) => {
      subscription.needsClose = true; // The worker must now close it.
      return subscription;
    }, (error) => {
      // A worker that has paused no longer awaits this response, so even a fatal error does not
      // stop the worker. Its next subscribe gets the error again.
      const mayStopWorker = !this.#host.flow || !options.receiving.aborted;
      if (mayStopWorker && error instanceof ConnectionError && error.fatal) {
        this.#host.fatal(calledInStep, pushed);
      }
      throw error;
    });
  }

  close(options: SignalOptions = {}): Promise<void> {
    this.rules.called("close");
    if (this.#host.simulated.faults.strikes("transport close throws")) throw new Error("no socket");
    return this.#closeAsync(options);
  }

  async #closeAsync(options: SignalOptions): Promise<void> {
    const { faults, chance } = this.#host.simulated;
    this.#isClosed = true;
    const willHang = faults.strikes("transport close hangs");
    const willReject = faults.strikes("transport close rejects");
    if (willHang) {
      await new Promise<void>((resolve) => {
        // Half of the hangs ignore the abort signal.
        if (chance.hits(0.5)) return;
        options.signal?.addEventListener("abort", () => resolve(), { once: true });
      });
    }
    this.end(new ConnectionError("the transport is closed"));
    if (willReject) throw new Error("the broker did not confirm the close");
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** Finds a handler's delivery and its subscription by the identity of the `headers` object. */
  find(headers: object): readonly [SimSubscription, Delivered] {
    for (const subscription of this.subscriptions) {
      for (const delivered of subscription.delivered) {
        if (delivered.delivery.headers === headers) return [subscription, delivered];
      }
    }
    throw new Error("a handler got headers that no delivery has");
  }

  /** Breaks the connection, and reconnects after `downMs`. */
  drop(downMs: number): void {
    const { time } = this.#host.simulated;
    if (this.#context === undefined || this.#isClosed || !this.line.up) return;
    const error = new ConnectionError("the connection broke");
    this.line.up = false;
    this.line.cut(error);
    for (const subscription of this.subscriptions) subscription.dropped(error);
    this.#context.emit({ type: "disconnected", error });
    time.schedule(downMs, () => {
      if (this.#isClosed || !this.#host.alive) return;
      this.line.up = true;
      // After a reconnect, the worker may receive again without waiting out its backoff.
      for (const subscription of this.subscriptions) subscription.backoffUntilMs = -1;
      this.#context?.emit({ type: "connected" });
    });
  }

  /** Closes the connection permanently, because the client closed or its process was killed. */
  end(error: Error): void {
    this.#isClosed = true;
    this.line.up = false;
    this.line.cut(error);
    for (const subscription of this.subscriptions) subscription.end(error);
  }
}
