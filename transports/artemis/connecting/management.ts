/**
 * A client for the Artemis management API, which needs the permission `manage`.
 *
 * A query is an AMQP message to the address `activemq.management`. It names a resource, such as
 * `broker` or `queue.orders`, and an attribute or operation. The broker replies to a temporary
 * queue. Each call opens its own session and reply queue.
 *
 * @module
 */

import { BabelQueueError, type Clock, firstOf, withTimeout } from "@bq/core/transport";
import type { AmqpSession } from "../client.ts";
import type { BrokerConnection } from "../connection.ts";
import { brokerError, connectionError } from "../errors.ts";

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

/** The results of a series of queries. */
export interface QueryResults {
  /** One value per query, up to the first query that failed. */
  readonly values: readonly unknown[];
  /** The broker's error text for the query that failed, if any did. */
  readonly failure?: string;
}

/**
 * Runs queries in order, and stops at the first that fails.
 *
 * @param action What the caller is trying to do, for error messages.
 * @throws {BabelQueueError} `unsupported` if the broker is not Artemis, or refuses access.
 * @throws {ConnectionError} if the connection is down, or the replies do not arrive in time.
 */
export async function queryAll(
  connection: BrokerConnection,
  clock: Clock,
  action: string,
  queries: readonly Query[],
): Promise<QueryResults> {
  const { product } = connection;
  if (connection.up && product !== ARTEMIS_PRODUCT) {
    throw unsupportedError(
      action,
      new Error(
        product
          ? `the broker identifies itself as '${product}'`
          : "the broker did not report a product name",
      ),
    );
  }
  const session = connection.session();
  const disconnected = new AbortController();
  const unwatchConnection = connection.watch({ down: (error) => disconnected.abort(error) });
  const throwUnanswered = (): never => {
    throw connectionError(
      action,
      disconnected.signal.reason ?? new Error("timed out waiting for the management API"),
    );
  };
  try {
    return await withTimeout(
      QUERY_TIMEOUT_MS,
      clock,
      disconnected.signal,
      (deadline) => firstOf(sendInOrder(session, action, queries), deadline, throwUnanswered),
    );
  } finally {
    unwatchConnection();
    connection.endSession(session);
  }
}

/** Returns one query's value. Throws like `queryAll`, and also `unsupported` if the query fails. */
export async function queryOne(
  connection: BrokerConnection,
  clock: Clock,
  action: string,
  query: Query,
): Promise<unknown> {
  const { values: [value], failure } = await queryAll(connection, clock, action, [query]);
  if (failure === undefined) return value;
  throw unsupportedError(action, new Error(failure));
}

/** Sends each query once the previous one has its reply, so replies need no correlation id. */
function sendInOrder(
  session: AmqpSession,
  action: string,
  queries: readonly Query[],
): Promise<QueryResults> {
  return new Promise((resolve, reject) => {
    const values: unknown[] = [];
    const receiver = session.attach_receiver({
      // For a dynamic source, the broker creates a temporary queue and reports its address.
      source: { dynamic: true },
      credit_window: queries.length,
      autoaccept: true,
    });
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
    const onRefused = (): void =>
      reject(
        unsupportedError(
          action,
          brokerError(sender.error ?? receiver.error, "the broker refused the request"),
        ),
      );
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
