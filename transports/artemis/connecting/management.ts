/**
 * Asks the management of Artemis, over AMQP.
 *
 * @module
 */

import { BabelQueueError, type Clock, firstOf, withTimeout } from "@bq/core/transport";
import type { AmqpSession } from "../client.ts";
import type { BrokerConnection } from "../connection.ts";
import { brokerError, connectionError } from "../errors.ts";

/** Longest wait for the answers, in milliseconds. */
const ANSWER_TIMEOUT_MS = 10_000;
/** The management address of Artemis. */
const MANAGEMENT = "activemq.management";
/** The product name that Artemis announces. Other brokers would only queue management requests. */
export const ARTEMIS_PRODUCT = "apache-activemq-artemis";

/** Reads an attribute of a resource, or calls one of its operations. */
export type Question =
  | { readonly resource: string; readonly attribute: string }
  | {
    readonly resource: string;
    readonly operation: string;
    readonly parameters: readonly unknown[];
  };

/** The answers up to the first question that has failed. */
export interface Answers {
  readonly values: readonly unknown[];
  /** The broker's text about that question. */
  readonly failure?: string;
}

/**
 * Asks one question after the other.
 *
 * @param doing The purpose, for messages.
 * @throws {BabelQueueError} `unsupported` when the broker has no such management, or refuses it.
 */
export async function manage(
  connection: BrokerConnection,
  clock: Clock,
  doing: string,
  questions: readonly Question[],
): Promise<Answers> {
  const { product } = connection;
  if (connection.up && product !== ARTEMIS_PRODUCT) {
    throw unsupported(doing, new Error(product ? `it is '${product}'` : "it reports no product"));
  }
  const session = connection.session();
  const down = new AbortController();
  const unwatch = connection.watch({ down: (error) => down.abort(error) });
  const late = (): never => {
    throw connectionError(doing, down.signal.reason ?? new Error("no answer came in time"));
  };
  try {
    return await withTimeout(
      ANSWER_TIMEOUT_MS,
      clock,
      down.signal,
      (over) => firstOf(askAll(session, doing, questions), over, late),
    );
  } finally {
    unwatch();
    connection.endSession(session);
  }
}

/** Asks one question. Its failure is `unsupported` too. */
export async function ask(
  connection: BrokerConnection,
  clock: Clock,
  doing: string,
  question: Question,
): Promise<unknown> {
  const { values: [value], failure } = await manage(connection, clock, doing, [question]);
  if (failure === undefined) return value;
  throw unsupported(doing, new Error(failure));
}

/** Each question is answered to an address that is made for them. */
function askAll(session: AmqpSession, doing: string, all: readonly Question[]): Promise<Answers> {
  return new Promise((resolve, reject) => {
    const values: unknown[] = [];
    const replies = session.attach_receiver({
      source: { dynamic: true },
      credit_window: all.length,
      autoaccept: true,
    });
    const questions = session.attach_sender({ target: { address: MANAGEMENT } });
    let asked = 0;
    const askNext = (): void => {
      const question = all[values.length];
      const to = replies.source?.address;
      if (question === undefined || asked > values.length || !to || !questions.target?.address) {
        return;
      }
      asked++;
      const resource = { _AMQ_ResourceName: question.resource };
      questions.send(
        "attribute" in question
          ? {
            reply_to: to,
            application_properties: { ...resource, _AMQ_Attribute: question.attribute },
          }
          : {
            reply_to: to,
            application_properties: { ...resource, _AMQ_OperationName: question.operation },
            body: JSON.stringify(question.parameters),
          },
      );
    };
    const refused = (): void =>
      reject(unsupported(doing, brokerError(questions.error ?? replies.error, "it was refused")));
    replies.on("receiver_open", askNext);
    questions.on("sender_open", askNext);
    replies.on("message", ({ message: { body, application_properties } = {} }) => {
      const value = valueIn(body);
      if (application_properties?.["_AMQ_OperationSucceeded"] === false) {
        return resolve({ values, failure: String(value) });
      }
      if (values.push(value) === all.length) return resolve({ values });
      askNext();
    });
    questions.on("rejected", refused);
    for (const event of ["sender_error", "sender_close"]) questions.on(event, refused);
    for (const event of ["receiver_error", "receiver_close"]) replies.on(event, refused);
    for (const event of ["session_error", "session_close"]) session.on(event, refused);
  });
}

/** An answer is a JSON array in a string. */
function valueIn(body: unknown): unknown {
  try {
    return JSON.parse(String(body))[0];
  } catch {
    return undefined;
  }
}

/** The error of a question that the management has not answered. */
export function unsupported(doing: string, cause: Error): BabelQueueError {
  return new BabelQueueError(
    "unsupported",
    `Cannot ${doing}: the broker does not answer as Artemis' management: ${cause.message}`,
    { cause },
  );
}
