/**
 * Inspects entities without a lock: their names, their messages, and their `MaxDeliveryCount`.
 *
 * @module
 */

import {
  BabelQueueError,
  type Fault,
  firstOf,
  messageOf,
  type TransportContext,
  withTimeout,
} from "@bq/core/transport";
import { type ReceivedMessage, receiverOptions } from "../client.ts";
import type { BrokerConnection, Connection } from "../connection.ts";
import { assertEntity } from "../connecting/entities.ts";
import { connectionError, kindOf } from "../errors.ts";
import { sequenceOf } from "../message.ts";
import { httpUrl } from "../options.ts";
import { asLong, namespaceOfClient } from "../internals.ts";
import { authorization } from "../connecting/tokens.ts";

const MAX_PAGE_MESSAGES = 250;
/** The most queues that the service lists in one answer. */
const QUEUES_PAGE = 100;
const DESCRIPTION_TIMEOUT_MS = 10_000;
/** The wait that the service asks for when it throttles, and the number of such waits for one page. */
const THROTTLE_INTERVAL_MS = 2_000;
const MAX_THROTTLES = 10;

/**
 * Peeks at the messages of an entity, in the order of their sequence numbers.
 *
 * @param repeated Called when the peek ends because the service has answered with an earlier page.
 * @throws {ConnectionError} `fatal` when the entity is missing or the login may not read it.
 */
export async function* browse(
  { connection, context }: { connection: BrokerConnection; context: TransportContext },
  entity: string,
  max: number = Infinity,
  from: bigint = 0n,
  repeated?: () => void,
): AsyncGenerator<ReceivedMessage> {
  assertEntity(entity);
  const asked = new Set([from]);
  for (let next = from, left = max, throttles = 0; left > 0;) {
    let page: ReceivedMessage[];
    try {
      const { client, ended } = await connection.open();
      // A receiver that only peeks has no link of its own to close.
      const peeking = client.createReceiver(entity, receiverOptions())
        .peekMessages(Math.min(left, MAX_PAGE_MESSAGES), { fromSequenceNumber: asLong(next) });
      page = await firstOf(peeking, ended);
    } catch (error) {
      if (kindOf(error) !== "throttled" || ++throttles > MAX_THROTTLES) {
        throw connectionError(`peek at '${entity}'`, error);
      }
      await context.clock.sleep(THROTTLE_INTERVAL_MS, connection.current?.ended);
      continue;
    }
    if (page.length === 0) return;
    next = sequenceOf(page.at(-1)!) + 1n;
    if (asked.has(next)) return repeated?.();
    asked.add(next);
    yield* page;
    left -= page.length;
    throttles = 0;
  }
}

/**
 * Warns when the service can move a message before the worker has used its attempts. The check needs
 * the Manage right and HTTPS, and does nothing without them. Contract: A14.
 *
 * @returns `MaxDeliveryCount`, where it can be read.
 */
export async function checkMaxDeliveryCount(
  connection: Connection,
  context: TransportContext,
  entity: string,
  maxAttempts: number,
): Promise<number | undefined> {
  const { text } = await describe(connection, context, entity).catch(() => ({ text: "" }));
  for (const { message, cure } of deliveryCountFaults(entity, text, maxAttempts)) {
    context.emit({ type: "warning", code: "maxDeliveryCount", message: `${message}; ${cure}` });
  }
  return maxDeliveryCountOf(text);
}

function maxDeliveryCountOf(description: string): number | undefined {
  return Number(/<MaxDeliveryCount>(\d+)</.exec(description)?.[1]) || undefined;
}

/** Finds a `MaxDeliveryCount` that is too low, in the description of an entity. */
export function deliveryCountFaults(
  entity: string,
  description: string,
  maxAttempts: number,
): Fault[] {
  const count = maxDeliveryCountOf(description);
  if (count === undefined || count > maxAttempts) return [];
  const message = `'${entity}' has MaxDeliveryCount ${count} and the worker has maxAttempts ` +
    `${maxAttempts}: Service Bus can move a message to '${entity}/$deadletterqueue' before the ` +
    "worker dead-letters it";
  return [{ level: "warning", message, cure: `set MaxDeliveryCount above ${maxAttempts}` }];
}

/** The fault of a dead-letter queue that does not exist. */
export function missingDeadLetterQueue(queue: string): Fault {
  const message =
    `the dead-letter queue '${queue}' does not exist: no dead letter can be written, and Service ` +
    "Bus redelivers the message up to MaxDeliveryCount";
  return { level: "error", message, cure: "create the queue" };
}

/** The fault of a dead-letter queue to which the login may not send. */
export function forbiddenDeadLetterQueue(queue: string): Fault {
  const message =
    `this login may not send to the dead-letter queue '${queue}': no dead letter can be written, ` +
    "and Service Bus redelivers the message up to MaxDeliveryCount";
  const cure = "grant the Send right on it, or remove 'deadLetter' to use the sub-queue";
  return { level: "error", message, cure };
}

/**
 * Lists the queues of the namespace, without topics and their subscriptions.
 *
 * @throws {BabelQueueError} `unsupported` without the Manage right or without HTTPS.
 */
export async function* listQueues(
  connection: Connection,
  context: TransportContext,
  signal: AbortSignal | undefined,
): AsyncGenerator<string> {
  for (let skip = 0;; skip += QUEUES_PAGE) {
    signal?.throwIfAborted();
    const { text } = await describe(
      connection,
      context,
      "$Resources/queues",
      `&$skip=${skip}&$top=${QUEUES_PAGE}`,
    )
      .catch((cause) => {
        const why = `that needs the Manage right and HTTPS; ${messageOf(cause)}`;
        throw new BabelQueueError("unsupported", `Cannot list the queues: ${why}`, { cause });
      });
    // The name of a queue has no character that XML escapes.
    const entries = [...text.matchAll(/<entry\b.*?<title\b[^>]*>([^<]+)</gs)];
    for (const [, name] of entries) yield name!;
    if (entries.length < QUEUES_PAGE) return;
  }
}

/** Microsoft's emulator serves AMQP on the standard port, and its management API on port 5300. */
export function managementUrl(endpoint: string, emulator: boolean, entity: string): string {
  const url = new URL(endpoint);
  if (emulator && ["", "5672"].includes(url.port)) url.port = "5300";
  return httpUrl({ host: url.host, emulator }, entity);
}

/** Returns the Atom description of an entity, and the time of the service in Unix milliseconds. */
export function describe(
  { client, ended }: Connection,
  { clock }: TransportContext,
  entity: string,
  query: string = "",
): Promise<{ readonly text: string; readonly dateMs: number }> {
  return withTimeout(DESCRIPTION_TIMEOUT_MS, clock, ended, async (signal) => {
    const { endpoint, emulator, tokens } = namespaceOfClient(client);
    const url = managementUrl(endpoint, emulator, entity);
    const headers = {
      authorization: await firstOf(authorization(tokens, url), signal),
    };
    const response = await fetch(`${url}?api-version=2021-05${query}`, {
      headers,
      signal,
      redirect: "manual",
    });
    const text = await response.text();
    if (!response.ok) {
      throw new Error(`the management interface answers with status ${response.status}`);
    }
    return { text, dateMs: Date.parse(response.headers.get("date") ?? "") };
  });
}
