/**
 * A read-only client of RabbitMQ's management HTTP API. It provides what AMQP cannot: queue names,
 * policies, counts of unacknowledged messages, limits and alarms.
 *
 * The API takes a few seconds to report a new policy, so a tool may not see a delivery limit that
 * was just set.
 *
 * @module
 */

import {
  BabelQueueError,
  ConnectionError,
  messageOf,
  toBase64Text,
  type TransportContext,
  withTimeout,
} from "@bq/core/transport";
import { type ResolvedOptions, resolveLogin } from "../options.ts";

const REQUEST_TIMEOUT_MS = 10_000;
/** The largest page that the API allows. */
const QUEUES_PER_PAGE = 500;

/**
 * A queue as the API describes it. The policy and the counts come from the broker's statistics, so
 * they are a few seconds old, and absent for a new queue.
 */
export interface QueueDescription {
  readonly name: string;
  readonly type?: string;
  readonly durable?: boolean;
  readonly auto_delete?: boolean;
  readonly exclusive?: boolean;
  readonly arguments?: Readonly<Record<string, unknown>>;
  /** The queue's policy, merged with its operator policy. */
  readonly effective_policy_definition?: Readonly<Record<string, unknown>> | null;
  readonly messages_unacknowledged?: number;
}

/** A queue's delivery limit according to the API. */
export interface ReportedLimit {
  /** The lower of the argument's and the policy's limit, or `Infinity` if none is known. */
  readonly limit: number;
  /** False if the queue cannot have a limit of 0, because it is not a quorum queue. */
  readonly mayBeZero: boolean;
}

export const UNKNOWN_LIMIT: ReportedLimit = { limit: Infinity, mayBeZero: true };

/** A node that is short of a resource, such as `disk space` or `memory`. */
export interface Alarm {
  readonly node: string;
  readonly resource: string;
}

/** Queries the transport's virtual host. Throws `unsupported` if the API refuses the user. */
export class Management {
  readonly #options: ResolvedOptions;
  readonly #api: NonNullable<ResolvedOptions["management"]>;
  readonly #context: TransportContext;
  readonly #closed: AbortSignal;
  readonly #vhost: string;
  /** True while `unacknowledged` keeps failing, so that an outage causes only one warning. */
  #isCountFailing = false;
  /** The queues for which `deliveryLimit` keeps failing, so that each causes only one warning. */
  readonly #queuesWithUnknownLimit: Set<string> = new Set();

  /** @param options Must include `management`. */
  constructor(options: ResolvedOptions, context: TransportContext, closed: AbortSignal) {
    this.#options = options;
    this.#api = options.management!;
    this.#context = context;
    this.#closed = closed;
    this.#vhost = encodeURIComponent(options.url.path || "/");
  }

  /** Describes a queue, or returns undefined if the API does not know it. */
  queue(name: string): Promise<QueueDescription | undefined> {
    return this.#get(`read '${name}'`, `queues/${this.#vhost}/${encodeURIComponent(name)}`);
  }

  /** Counts a queue's unacknowledged messages; undefined if unknown. Warns instead of rejecting. */
  async unacknowledged(name: string): Promise<number | undefined> {
    try {
      const description = await this.queue(name);
      this.#isCountFailing = false;
      return description?.messages_unacknowledged;
    } catch (error) {
      const message = `the number of in-flight messages is unknown: ${messageOf(error)}`;
      if (!this.#isCountFailing) {
        this.#context.emit({ type: "warning", code: "transport", message });
      }
      this.#isCountFailing = true;
      return undefined;
    }
  }

  /** Returns what the API knows of a queue's delivery limit. Warns instead of rejecting. */
  async deliveryLimit(name: string): Promise<ReportedLimit> {
    try {
      const description = await this.queue(name);
      this.#queuesWithUnknownLimit.delete(name);
      return description === undefined ? UNKNOWN_LIMIT : reportedLimitOf(description);
    } catch (error) {
      const message = `the delivery limit of '${name}' is unknown: ${messageOf(error)}`;
      if (!this.#queuesWithUnknownLimit.has(name)) {
        this.#context.emit({ type: "warning", code: "transport", message });
      }
      this.#queuesWithUnknownLimit.add(name);
      return UNKNOWN_LIMIT;
    }
  }

  /** Lists all queues, without statistics. */
  async *queues(signal?: AbortSignal): AsyncGenerator<QueueDescription> {
    type Page = { readonly items?: readonly QueueDescription[]; readonly page_count: number };
    const action = "list the queues";
    for (let page = 1;; page++) {
      signal?.throwIfAborted();
      const query =
        `page=${page}&page_size=${QUEUES_PER_PAGE}&disable_stats=true&columns=name,exclusive`;
      const reply = await this.#get<Page>(action, `queues/${this.#vhost}?${query}`);
      if (!Array.isArray(reply?.items)) {
        throw this.#unsupported(action, "does not know the virtual host; check 'managementUrl'");
      }
      yield* reply.items;
      if (!(page < reply.page_count)) return;
    }
  }

  /** Returns the virtual host's `max-queues` limit, or `Infinity` if it has none. */
  async maxQueues(): Promise<number> {
    type Limits = readonly { readonly value: { readonly "max-queues"?: number } }[];
    const action = "read the virtual host's limits";
    const limits = await this.#get<Limits>(action, `vhost-limits/${this.#vhost}`);
    if (limits === undefined) throw this.#unsupported(action, "does not report them");
    const max = limits[0]?.value["max-queues"] ?? -1;
    return max < 0 ? Infinity : max;
  }

  /** Lists the alarms of all nodes, through a health check that needs only the `management` tag. */
  async alarms(): Promise<readonly Alarm[]> {
    type Health = { readonly status?: string; readonly alarms?: readonly Alarm[] };
    const action = "read the alarms";
    // The health check replies with status 503 while an alarm is active.
    const health = await this.#get<Health>(action, "health/checks/alarms", [200, 503]);
    if (health?.status === "ok") return [];
    if (!Array.isArray(health?.alarms)) throw this.#unsupported(action, "does not report them");
    return health.alarms;
  }

  /** Fetches JSON, or returns undefined for status 404. Errors say "Cannot <action>". */
  async #get<T>(
    action: string,
    path: string,
    acceptedStatuses: readonly number[] = [200],
  ): Promise<T | undefined> {
    const { base } = this.#api;
    const requestError = (problem: string, cause?: unknown): Error =>
      new ConnectionError(`Cannot ${action}: the management API at ${base} ${problem}`, { cause });
    const request = async (signal: AbortSignal): Promise<[number, string]> => {
      const { username, password } = this.#api.login ?? await resolveLogin(this.#options, signal);
      const encodedLogin = toBase64Text(new TextEncoder().encode(`${username}:${password}`));
      const headers = { authorization: `Basic ${encodedLogin}`, connection: "close" };
      // Redirects are not followed, because they could send the credentials to another host.
      const response = await fetch(`${base}/api/${path}`, { headers, signal, redirect: "manual" });
      return [response.status, await response.text()];
    };
    const [status, text] = await withTimeout(
      REQUEST_TIMEOUT_MS,
      this.#context.clock,
      this.#closed,
      request,
    )
      .catch(
        (error) => Promise.reject(requestError(`did not respond: ${messageOf(error)}`, error)),
      );
    if (status === 404) return undefined;
    if (status === 401 || status === 403) {
      throw this.#unsupported(
        action,
        "denied access; the user needs a valid password and the 'management' tag",
      );
    }
    if (!acceptedStatuses.includes(status)) throw requestError(`responded with status ${status}`);
    try {
      return JSON.parse(text);
    } catch (error) {
      throw requestError("did not respond with JSON", error);
    }
  }

  #unsupported(action: string, problem: string): Error {
    const message = `Cannot ${action}: the management API at ${this.#api.base} ${problem}`;
    return new BabelQueueError("unsupported", message);
  }
}

/**
 * Only a quorum queue has a delivery limit. The API reports a new policy only after a few seconds,
 * so on such a queue it cannot rule out a limit of 0.
 */
function reportedLimitOf(description: QueueDescription): ReportedLimit {
  if (description.type !== "quorum") return { limit: Infinity, mayBeZero: false };
  const limits = [
    description.arguments?.["x-delivery-limit"],
    description.effective_policy_definition?.["delivery-limit"],
  ].filter((limit) => typeof limit === "number");
  // A negative limit means that there is none.
  return { limit: Math.min(...limits.filter((limit) => limit >= 0)), mayBeZero: true };
}
