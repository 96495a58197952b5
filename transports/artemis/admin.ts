/**
 * Inspects a queue without removing a message: checks its name, peeks, and reads its counts.
 *
 * @module
 */

import {
  assertQueueName,
  BabelQueueError,
  type Clock,
  type ConnectionError,
  type Peeked,
  type QueueSize,
  settledWithin,
  unlessAborted,
  withTimeout,
} from "@bq/core/transport";
import type { AmqpMessage, AmqpSession } from "./client.ts";
import type { BrokerConnection } from "./connection.ts";
import { brokerError, connectionError } from "./errors.ts";
import { toDelivery } from "./message.ts";
import { accepted, type Arrival, Receiver } from "./receiver.ts";

/** Longest wait for an answer, in milliseconds. */
const ANSWER_TIMEOUT_MS = 10_000;
/** Most messages that a peek keeps in memory. */
const MAX_PAGE = 1_000;
/** The management address of Artemis. */
const MANAGEMENT = "activemq.management";
/** The product that answers there; on another one the questions would stay in a queue of that name. */
const ANSWERING = "apache-activemq-artemis";
/** The counts that are read; the first one includes delayed and delivered messages. */
const COUNTS = ["messageCount", "scheduledCount", "deliveringCount"] as const;

/**
 * Reads the ready messages page by page. A browsing link gets copies, so the queue does not change.
 *
 * @throws {ConnectionError} when the link is lost meanwhile.
 * @throws {BabelQueueError} `unsupported` when the broker does not browse.
 */
export async function* browse(
  connection: BrokerConnection,
  clock: Clock,
  queue: string,
  max: number,
): AsyncGenerator<Peeked, void> {
  const arrivals: Arrival[] = [];
  let lost: ConnectionError | undefined;
  const listener = {
    arrived: (arrival: Arrival): void => void arrivals.push(arrival),
    gone: (_: Receiver, error: ConnectionError): void => {
      lost = error;
    },
  };
  const mode = { distribution_mode: "copy" } as const;
  const receiver = await Receiver.open(queue, connection, listener, mode);
  try {
    if (!receiver.getsCopies) {
      const why =
        "the broker does not confirm that it sends copies, so looking would remove messages";
      throw new BabelQueueError("unsupported", `Cannot peek at '${queue}': ${why}`);
    }
    for (let left = max; left > 0;) {
      receiver.ask(Math.min(left, MAX_PAGE, receiver.room));
      await settledWithin(receiver.drain(), ANSWER_TIMEOUT_MS, clock);
      if (lost !== undefined) throw connectionError(`peek at '${queue}'`, lost);
      const page = arrivals.splice(0, left);
      // A broker that reads from its disk may send less than it has, so only an empty page is the end.
      if (page.length === 0) return;
      left -= page.length;
      // A session has room for a limited number of unsettled deliveries, so each page is settled.
      // It is accepted, because ActiveMQ Classic would send a released copy again.
      for (const arrival of page) receiver.settle(arrival, accepted);
      // rhea frees the places of settled messages at the end of the tick.
      await clock.sleep(0);
      for (const { received } of page) {
        const { body, headers, schemaVersion } = toDelivery(queue, received);
        yield { body, headers, schemaVersion, state: "ready" };
      }
    }
  } finally {
    await receiver.close(AbortSignal.abort());
  }
}

/**
 * Asks the management of Artemis for the counts of a queue; they are taken one after the other.
 *
 * @throws {BabelQueueError} `unsupported` when the broker has no such management, or refuses it.
 */
export async function sizeOf(
  connection: BrokerConnection,
  clock: Clock,
  queue: string,
): Promise<QueueSize> {
  const { product } = connection;
  if (connection.up && product !== ANSWERING) {
    throw unsupported(queue, new Error(product ? `it is '${product}'` : "it names no product"));
  }
  const session = connection.session();
  const late = (): never => {
    throw connectionError(`count '${queue}'`, new Error("no answer came in time"));
  };
  try {
    const [all = 0, delayed = 0, inFlight = 0] = await withTimeout(
      ANSWER_TIMEOUT_MS,
      clock,
      undefined,
      (over) => unlessAborted(askAll(session, queue), over, late),
    );
    return { ready: Math.max(0, all - delayed - inFlight), delayed, inFlight };
  } finally {
    connection.endSession(session);
  }
}

/** One question after the other, each answered to an address that is made for them. */
function askAll(session: AmqpSession, queue: string): Promise<readonly number[]> {
  return new Promise((resolve, reject) => {
    const counts: number[] = [];
    const replies = session.attach_receiver({
      source: { dynamic: true },
      credit_window: COUNTS.length,
      autoaccept: true,
    });
    const questions = session.attach_sender({ target: { address: MANAGEMENT } });
    const ask = (): void => {
      const attribute = COUNTS[counts.length];
      const to = replies.source?.address;
      if (attribute === undefined || !to || !questions.target?.address) return;
      questions.send({
        reply_to: to,
        application_properties: {
          _AMQ_ResourceName: `queue.${queue}`,
          _AMQ_Attribute: attribute,
        },
      });
    };
    const refused = (): void =>
      reject(unsupported(queue, brokerError(questions.error ?? replies.error, "it was refused")));
    replies.on("receiver_open", ask);
    questions.on("sender_open", ask);
    replies.on("message", ({ message = {} }) => {
      const count = countIn(message);
      // A queue that there is not is empty.
      if (count === undefined) return resolve([]);
      if (counts.push(count) === COUNTS.length) return resolve(counts);
      ask();
    });
    questions.on("rejected", refused);
    for (const event of ["sender_error", "sender_close"]) questions.on(event, refused);
    for (const event of ["receiver_error", "receiver_close"]) replies.on(event, refused);
    for (const event of ["session_error", "session_close"]) session.on(event, refused);
  });
}

/** The answer is a JSON array in a string; undefined when the question could not be answered. */
function countIn({ body, application_properties }: AmqpMessage): number | undefined {
  if (application_properties?.["_AMQ_OperationSucceeded"] === false) return undefined;
  try {
    const [count] = JSON.parse(String(body)) as unknown[];
    return typeof count === "number" ? count : undefined;
  } catch {
    return undefined;
  }
}

function unsupported(queue: string, cause: Error): BabelQueueError {
  return new BabelQueueError(
    "unsupported",
    `Cannot count '${queue}': the broker does not answer as Artemis' management: ${cause.message}`,
    { cause },
  );
}

/** Names that Artemis does not take for a queue, with the reason. Measured on 2.55. */
const NAME_RULES: readonly { readonly matches: RegExp; readonly why: string }[] = [
  { matches: /[*#]/, why: "'*' and '#' are wildcards for the broker" },
  { matches: /\?/, why: "'?' begins parameters for the broker, which are no part of a name" },
  { matches: /[\n\r\u0085\u2028\u2029]/, why: "the broker's own rules match no line break" },
  {
    matches: /^activemq\.(management|notifications)$/,
    why: "it is an address of the broker's own",
  },
  {
    matches: /^::|::$|::.*::/s,
    why: "'::' stands between an address and a queue, as in 'address::queue'",
  },
];

/**
 * Refuses a queue that the broker would take for something else.
 *
 * @param queue The name.
 * @throws {BabelQueueError} `invalid_option`, naming the rule.
 */
export function assertAddress(queue: string): void {
  assertQueueName(queue);
  const broken = NAME_RULES.find(({ matches }) => matches.test(queue));
  if (broken === undefined) return;
  throw new BabelQueueError("invalid_option", `Cannot use queue '${queue}': ${broken.why}`);
}
