/**
 * A client for the Artemis management API, which needs the permission `manage`.
 *
 * A query is an AMQP message to the address `activemq.management`. It names a resource, such as
 * `broker` or `queue.orders`, and an attribute or operation. The broker replies to a temporary
 * queue. Each call opens its own session and reply queue.
 *
 * The transport's _optional checks_, such as those of names, stop once the API `isUnavailable`,
 * because the broker logs each refusal. They resume on the next connection. What a user asks for,
 * such as `size`, is always queried.
 *
 * @module
 */

import { BabelQueueError, type Clock, raceAbort, withTimeout } from "@bq/core/transport";
import type { AmqpContext, AmqpReceiver, AmqpSession } from "../client.ts";
import type { BrokerConnection } from "../connection.ts";
import { brokerError, connectionError, isFull } from "../errors.ts";

/** Timeout for all the queries of one call together. */
const QUERY_TIMEOUT_MS = 10_000;
const MANAGEMENT_ADDRESS = "activemq.management";
/** The product name that Artemis announces. Other brokers would treat a query as a mere message. */
export const ARTEMIS_PRODUCT = "apache-activemq-artemis";

/** A request to read an attribute of a resource, or to call one of its operations. */
export type Query =
  | { readonly resource: string; readonly attribute: string }
  | {
    readonly resource: string;
    readonly operation: string;
    readonly parameters: readonly unknown[];
  };

export interface QueryResults {
  /** One value per query, up to the first query that failed. */
  readonly values: readonly unknown[];
  /** The broker's error text for the query that failed, if any did. */
  readonly failure?: string;
}

/** Sends one transport's queries, and remembers whether the broker refuses or ignores them. */
export class Management {
  readonly #connection: BrokerConnection;
  readonly #clock: Clock;
  #isDenied = false;
  #isUnanswered = false;

  constructor(connection: BrokerConnection, clock: Clock) {
    this.#connection = connection;
    this.#clock = clock;
    // A broker that is shutting down refuses queries too, which looks like a denial.
    connection.watch({ down: () => void (this.#isDenied = false) });
  }

  /** True if the broker is not Artemis, or has denied this user what the optional checks need. */
  get isUnavailable(): boolean {
    return this.#isDenied || this.#isOtherBroker;
  }

  /** True if the latest call got no reply on a working connection. */
  get isUnanswered(): boolean {
    return this.#isUnanswered;
  }

  get #isOtherBroker(): boolean {
    return this.#connection.up && this.#connection.product !== ARTEMIS_PRODUCT;
  }

  /**
   * Runs queries in order, and stops at the first that fails.
   *
   * @param action What the caller is trying to do, for error messages.
   * @throws {BabelQueueError} `unsupported` if the broker is not Artemis, or refuses a query. If it
   *   is only too full to accept one, `isFull` is true of that error.
   * @throws {ConnectionError} if the connection is down, or the replies do not arrive in time.
   */
  async queryAll(action: string, queries: readonly Query[]): Promise<QueryResults> {
    if (this.#isOtherBroker) {
      const { product } = this.#connection;
      const reason = product
        ? `the broker identifies itself as '${product}'`
        : "the broker did not report a product name";
      throw unsupportedError(action, new Error(reason));
    }
    const answer = await this.#exchange(action, queries);
    this.#isUnanswered = false;
    if ("refusal" in answer) {
      // A denial cannot be recognized by its text, because it may be reported as an internal error.
      if (!answer.isBrokerFull && this.#connection.up) this.#isDenied = true;
      throw unsupportedError(action, answer.refusal);
    }
    if (isListingDenied(queries, answer)) this.#isDenied = true;
    return answer;
  }

  /** Returns one query's value. Throws like `queryAll`, and also `unsupported` if the query fails. */
  async queryOne(action: string, query: Query): Promise<unknown> {
    const { values: [value], failure } = await this.queryAll(action, [query]);
    if (failure === undefined) return value;
    throw unsupportedError(action, new Error(failure));
  }

  async #exchange(action: string, queries: readonly Query[]): Promise<QueryResults | Refusal> {
    const connection = this.#connection;
    const session = connection.session();
    const replies = session.attach_receiver({
      // For a dynamic source, the broker creates a temporary queue and reports its address.
      source: { dynamic: true },
      credit_window: queries.length,
      autoaccept: true,
    });
    const disconnected = new AbortController();
    const unwatchConnection = connection.watch({ down: (error) => disconnected.abort(error) });
    const throwUnanswered = (): never => {
      this.#isUnanswered = !disconnected.signal.aborted;
      throw connectionError(
        action,
        disconnected.signal.reason ?? new Error("timed out waiting for the management API"),
      );
    };
    try {
      return await withTimeout(
        QUERY_TIMEOUT_MS,
        this.#clock,
        disconnected.signal,
        (deadline) => raceAbort(sendInOrder(session, replies, queries), deadline, throwUnanswered),
      );
    } finally {
      unwatchConnection();
      // Artemis deletes a temporary queue when its link closes, but not when only the session ends.
      connection.endSession(session, replies);
    }
  }
}

/** The broker's refusal of a link or of a query's message, so that the query did not run. */
interface Refusal {
  readonly refusal: Error;
  readonly isBrokerFull: boolean;
}

/** Returns true if the user may not call `listQueues`, on which every check of a name depends. */
function isListingDenied(queries: readonly Query[], { values, failure }: QueryResults): boolean {
  if (failure === undefined) return false;
  const failed = queries[values.length]!;
  return "operation" in failed && failed.operation === "listQueues" && /permission/i.test(failure);
}

/** Sends each query once the previous one has its reply, so replies need no correlation id. */
function sendInOrder(
  session: AmqpSession,
  receiver: AmqpReceiver,
  queries: readonly Query[],
): Promise<QueryResults | Refusal> {
  return new Promise((resolve) => {
    const values: unknown[] = [];
    const sender = session.attach_sender({ target: { address: MANAGEMENT_ADDRESS } });
    let sentCount = 0;
    // Sends nothing until both links are attached, or while a reply is outstanding.
    const sendNext = (): void => {
      const query = queries[values.length];
      const replyTo = receiver.source?.address;
      if (query === undefined || sentCount > values.length || !replyTo || !sender.target?.address) {
        return;
      }
      sentCount++;
      const resourceProperty = { _AMQ_ResourceName: query.resource };
      sender.send(
        "attribute" in query
          ? {
            reply_to: replyTo,
            application_properties: { ...resourceProperty, _AMQ_Attribute: query.attribute },
          }
          : {
            reply_to: replyTo,
            application_properties: { ...resourceProperty, _AMQ_OperationName: query.operation },
            body: JSON.stringify(query.parameters),
          },
      );
    };
    const onRefused = ({ delivery }: AmqpContext): void => {
      const rejection = delivery?.remote_state?.error;
      const error = rejection ?? sender.error ?? receiver.error;
      const refusal = brokerError(error, "the broker refused the request");
      resolve({ refusal, isBrokerFull: rejection !== undefined && isFull(refusal) });
    };
    receiver.on("receiver_open", sendNext);
    sender.on("sender_open", sendNext);
    receiver.on("message", ({ message: { body, application_properties } = {} }) => {
      const value = parseReply(body);
      if (application_properties?.["_AMQ_OperationSucceeded"] === false) {
        return resolve({ values, failure: String(value) });
      }
      values.push(value);
      if (values.length === queries.length) return resolve({ values });
      sendNext();
    });
    sender.on("rejected", onRefused);
    for (const event of ["sender_error", "sender_close"]) sender.on(event, onRefused);
    for (const event of ["receiver_error", "receiver_close"]) receiver.on(event, onRefused);
    for (const event of ["session_error", "session_close"]) session.on(event, onRefused);
  });
}

/** Parses a reply. Its body is a JSON array, as a string, whose first element is the value. */
function parseReply(body: unknown): unknown {
  try {
    return JSON.parse(String(body))[0];
  } catch {
    return undefined;
  }
}

/** Creates the error for a management API that is absent, or that refused or failed a query. */
export function unsupportedError(action: string, cause: Error): BabelQueueError {
  return new BabelQueueError(
    "unsupported",
    `Cannot ${action}: the Artemis management API is unavailable or the request failed: ` +
      cause.message,
    { cause },
  );
}

/** Returns true if a query was refused or failed, and repeating it is not expected to help. */
export function isUnsupported(error: unknown): boolean {
  return Object(error).code === "unsupported" && !isFull(error);
}
