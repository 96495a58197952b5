/**
 * Reads RabbitMQ's management API, which tells what AMQP cannot: the names of queues, their policies, and what is in flight.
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
import { loginOf, type ResolvedOptions } from "../options.ts";

/** Timeout of one request, in milliseconds. */
const TIMEOUT_MS = 10_000;
/** The most queues that the API gives in one answer. */
const PAGE = 500;

/** A queue as the API describes it. Policy and counts are statistics: a few seconds old, and absent in a new queue. */
export interface QueueDescription {
  readonly name: string;
  readonly type?: string;
  readonly durable?: boolean;
  readonly auto_delete?: boolean;
  readonly exclusive?: boolean;
  readonly arguments?: Readonly<Record<string, unknown>>;
  /** Its policy, merged with the operator's. */
  readonly effective_policy_definition?: Readonly<Record<string, unknown>> | null;
  readonly messages_unacknowledged?: number;
}

/** A resource of which a node is short, such as `disk space` or `memory`. */
export interface Alarm {
  readonly node: string;
  readonly resource: string;
}

/** Asks about the virtual host of a transport. A method throws `unsupported` when the API refuses the user. */
export class Management {
  readonly #options: ResolvedOptions;
  readonly #api: NonNullable<ResolvedOptions["management"]>;
  readonly #context: TransportContext;
  readonly #closed: AbortSignal;
  readonly #vhost: string;
  /** True from a failed count until one succeeds, so that an outage is reported once. */
  #failing = false;

  /** @param options They have `management`. */
  constructor(options: ResolvedOptions, context: TransportContext, closed: AbortSignal) {
    this.#options = options;
    this.#api = options.management!;
    this.#context = context;
    this.#closed = closed;
    this.#vhost = encodeURIComponent(options.url.path || "/");
  }

  /** Describes a queue; undefined when the API does not know it. */
  queue(name: string): Promise<QueueDescription | undefined> {
    return this.#get(`read '${name}'`, `queues/${this.#vhost}/${encodeURIComponent(name)}`);
  }

  /** Counts the unacknowledged messages of a queue; undefined when the API does not tell. A failure is a warning. */
  async unacknowledged(name: string): Promise<number | undefined> {
    try {
      const found = await this.queue(name);
      this.#failing = false;
      return found?.messages_unacknowledged;
    } catch (error) {
      const message = `the messages in flight are unknown: ${messageOf(error)}`;
      if (!this.#failing) this.#context.emit({ type: "warning", code: "transport", message });
      this.#failing = true;
      return undefined;
    }
  }

  /** Lists all queues, without statistics. */
  async *queues(signal?: AbortSignal): AsyncGenerator<QueueDescription> {
    type Page = { readonly items?: readonly QueueDescription[]; readonly page_count: number };
    const doing = "list the queues";
    for (let page = 1;; page++) {
      signal?.throwIfAborted();
      const query = `page=${page}&page_size=${PAGE}&disable_stats=true&columns=name,exclusive`;
      const found = await this.#get<Page>(doing, `queues/${this.#vhost}?${query}`);
      if (!Array.isArray(found?.items)) {
        throw this.#refusal(doing, "does not know the virtual host; check 'managementUrl'");
      }
      yield* found.items;
      if (!(page < found.page_count)) return;
    }
  }

  /** The most queues that the virtual host may have; infinite without a limit. */
  async maxQueues(): Promise<number> {
    type Limits = readonly { readonly value: { readonly "max-queues"?: number } }[];
    const doing = "read the limits of the virtual host";
    const limits = await this.#get<Limits>(doing, `vhost-limits/${this.#vhost}`);
    if (limits === undefined) throw this.#refusal(doing, "does not report them");
    const max = limits[0]?.value["max-queues"] ?? -1;
    return max < 0 ? Infinity : max;
  }

  /** Lists the alarms of all nodes. The health check that names them needs no tag beyond `management`. */
  async alarms(): Promise<readonly Alarm[]> {
    type Health = { readonly status?: string; readonly alarms?: readonly Alarm[] };
    const doing = "read the alarms";
    const health = await this.#get<Health>(doing, "health/checks/alarms", [200, 503]);
    if (health?.status === "ok") return [];
    if (!Array.isArray(health?.alarms)) throw this.#refusal(doing, "does not report them");
    return health.alarms;
  }

  /** Gets a resource; undefined for status 404. */
  async #get<T>(
    doing: string,
    path: string,
    statuses: readonly number[] = [200],
  ): Promise<T | undefined> {
    const { base } = this.#api;
    const failure = (why: string, cause?: unknown): Error =>
      new ConnectionError(`Cannot ${doing}: the management API at ${base} ${why}`, { cause });
    const ask = async (signal: AbortSignal): Promise<[number, string]> => {
      const { username, password } = this.#api.login ?? await loginOf(this.#options, signal);
      const login = toBase64Text(new TextEncoder().encode(`${username}:${password}`));
      const headers = { authorization: `Basic ${login}`, connection: "close" };
      // A redirect could take the login to another host.
      const response = await fetch(`${base}/api/${path}`, { headers, signal, redirect: "manual" });
      return [response.status, await response.text()];
    };
    const [status, text] = await withTimeout(TIMEOUT_MS, this.#context.clock, this.#closed, ask)
      .catch(
        (error) => Promise.reject(failure(`does not answer: ${messageOf(error)}`, error)),
      );
    if (status === 404) return undefined;
    if (status === 401 || status === 403) {
      throw this.#refusal(doing, "refuses the user, who needs the tag 'management'");
    }
    if (!statuses.includes(status)) throw failure(`answers with status ${status}`);
    try {
      return JSON.parse(text);
    } catch (error) {
      throw failure("does not answer with JSON", error);
    }
  }

  #refusal(doing: string, why: string): Error {
    const message = `Cannot ${doing}: the management API at ${this.#api.base} ${why}`;
    return new BabelQueueError("unsupported", message);
  }
}
