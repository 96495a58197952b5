/**
 * Inspects Service Bus _entities_ (queues, topics and subscriptions) without locking any message.
 *
 * Peeking uses the AMQP connection. Listing queues and reading an entity's XML _description_ use
 * the management API, which needs the Manage right and HTTPS access.
 *
 * @module
 */

import {
  BabelQueueError,
  type Fault,
  messageOf,
  raceAbort,
  type TransportContext,
  withTimeout,
} from "@bq/core/transport";
import { type ReceivedMessage, receiverOptions } from "../client.ts";
import type { BrokerConnection, Connection } from "../connection.ts";
import { assertEntity } from "../connecting/entities.ts";
import { classifyError, connectionError } from "../errors.ts";
import { sequenceOf } from "../message.ts";
import { httpUrl } from "../options.ts";
import { asLong, namespaceOfClient } from "../internals.ts";
import { authorizationHeader } from "../connecting/tokens.ts";

const MAX_MESSAGES_PER_PAGE = 250;
/** Maximum number of queues that the service lists per response. */
const MAX_QUEUES_PER_PAGE = 100;
const DESCRIPTION_TIMEOUT_MS = 10_000;
/** How long the service asks a throttled client to wait. */
const THROTTLE_RETRY_DELAY_MS = 2_000;
const MAX_THROTTLE_RETRIES_PER_PAGE = 10;

/**
 * Peeks at up to `max` of an entity's messages in sequence order, starting at `fromSequence`.
 *
 * @param onRepeatedPage Called if browsing stops early because the service repeated a page.
 * @throws {ConnectionError} `fatal` if the entity does not exist or the login may not read it.
 */
export async function* browse(
  { connection, context }: { connection: BrokerConnection; context: TransportContext },
  entity: string,
  max: number = Infinity,
  fromSequence: bigint = 0n,
  onRepeatedPage?: () => void,
): AsyncGenerator<ReceivedMessage> {
  assertEntity(entity);
  // An emulator may return the same page repeatedly. Detect that, or the loop would never finish.
  const requestedSequences = new Set([fromSequence]);
  for (let nextSequence = fromSequence, remaining = max, throttleCount = 0; remaining > 0;) {
    let page: ReceivedMessage[];
    try {
      const { client, ended } = await connection.open();
      // A receiver that only peeks opens no link of its own, so it need not be closed.
      const peekRequest = client.createReceiver(entity, receiverOptions())
        .peekMessages(Math.min(remaining, MAX_MESSAGES_PER_PAGE), {
          fromSequenceNumber: asLong(nextSequence),
        });
      page = await raceAbort(peekRequest, ended);
    } catch (error) {
      if (classifyError(error) !== "throttled" || throttleCount >= MAX_THROTTLE_RETRIES_PER_PAGE) {
        throw connectionError(`peek at '${entity}'`, error);
      }
      throttleCount++;
      await context.clock.sleep(THROTTLE_RETRY_DELAY_MS, connection.current?.ended);
      continue;
    }
    if (page.length === 0) return;
    nextSequence = sequenceOf(page.at(-1)!) + 1n;
    if (requestedSequences.has(nextSequence)) return onRepeatedPage?.();
    requestedSequences.add(nextSequence);
    yield* page;
    remaining -= page.length;
    throttleCount = 0;
  }
}

/**
 * Warns if `MaxDeliveryCount` is so low that the service can dead-letter a message before the
 * worker has used all its attempts. Does nothing without the management API. Contract: A14.
 *
 * @returns The entity's `MaxDeliveryCount`, or undefined if it cannot be read.
 */
export async function checkMaxDeliveryCount(
  connection: Connection,
  context: TransportContext,
  entity: string,
  maxAttempts: number,
): Promise<number | undefined> {
  const { text } = await fetchDescription(connection, context, entity).catch(() => ({ text: "" }));
  for (const { message, cure } of deliveryCountFaults(entity, text, maxAttempts)) {
    context.emit({ type: "warning", code: "maxDeliveryCount", message: `${message}; ${cure}` });
  }
  return parseMaxDeliveryCount(text);
}

function parseMaxDeliveryCount(description: string): number | undefined {
  return Number(/<MaxDeliveryCount>(\d+)</.exec(description)?.[1]) || undefined;
}

/** Returns a fault if the description has a `MaxDeliveryCount` that is not above `maxAttempts`. */
export function deliveryCountFaults(
  entity: string,
  description: string,
  maxAttempts: number,
): Fault[] {
  const maxDeliveryCount = parseMaxDeliveryCount(description);
  if (maxDeliveryCount === undefined || maxDeliveryCount > maxAttempts) return [];
  const message =
    `'${entity}' has MaxDeliveryCount ${maxDeliveryCount} and the worker has maxAttempts ` +
    `${maxAttempts}, so Service Bus may move a message to '${entity}/$deadletterqueue' before ` +
    "the worker dead-letters it";
  return [{ level: "warning", message, cure: `set MaxDeliveryCount above ${maxAttempts}` }];
}

export function missingDeadLetterQueueFault(queue: string): Fault {
  const message =
    `the dead-letter queue '${queue}' does not exist, so dead-lettering fails and Service Bus ` +
    "redelivers the message until it reaches MaxDeliveryCount";
  return { level: "error", message, cure: "create the queue" };
}

export function forbiddenDeadLetterQueueFault(queue: string): Fault {
  const message =
    `this login is not allowed to send to the dead-letter queue '${queue}', so dead-lettering ` +
    "fails and Service Bus redelivers the message until it reaches MaxDeliveryCount";
  const cure = "grant the Send right on that queue, or remove the option 'deadLetter' to use the " +
    "built-in dead-letter sub-queue";
  return { level: "error", message, cure };
}

/**
 * Lists the namespace's queues. Topics and their subscriptions are not included.
 *
 * @throws {BabelQueueError} `unsupported` without the Manage right or without HTTPS.
 */
export async function* listQueues(
  connection: Connection,
  context: TransportContext,
  signal: AbortSignal | undefined,
): AsyncGenerator<string> {
  for (let skip = 0;; skip += MAX_QUEUES_PER_PAGE) {
    signal?.throwIfAborted();
    const { text } = await fetchDescription(
      connection,
      context,
      "$Resources/queues",
      `&$skip=${skip}&$top=${MAX_QUEUES_PER_PAGE}`,
    )
      .catch((cause) => {
        const reason = `listing requires the Manage right and HTTPS access; ${messageOf(cause)}`;
        throw new BabelQueueError("unsupported", `Cannot list the queues: ${reason}`, { cause });
      });
    // Queue names contain no characters that XML escapes, so they need no decoding.
    const entries = [...text.matchAll(/<entry\b.*?<title\b[^>]*>([^<]+)</gs)];
    for (const [, name] of entries) yield name!;
    if (entries.length < MAX_QUEUES_PER_PAGE) return;
  }
}

/**
 * Returns an entity's URL in the management API. Microsoft's emulator serves AMQP on the standard
 * port (5672), but its management API on port 5300.
 */
export function managementUrl(endpoint: string, emulator: boolean, entity: string): string {
  const url = new URL(endpoint);
  if (emulator && ["", "5672"].includes(url.port)) url.port = "5300";
  return httpUrl({ host: url.host, emulator }, entity);
}

/**
 * Fetches an entity's Atom XML description. `dateMs` is the service's time, from the `Date` header.
 * A `query` is appended to the URL's query string, so it must start with `&`.
 */
export function fetchDescription(
  { client, ended }: Connection,
  { clock }: TransportContext,
  entity: string,
  query: string = "",
): Promise<{ readonly text: string; readonly dateMs: number }> {
  return withTimeout(DESCRIPTION_TIMEOUT_MS, clock, ended, async (signal) => {
    const { endpoint, emulator, tokens } = namespaceOfClient(client);
    const url = managementUrl(endpoint, emulator, entity);
    const headers = {
      authorization: await raceAbort(authorizationHeader(tokens, url), signal),
    };
    const response = await fetch(`${url}?api-version=2021-05${query}`, {
      headers,
      signal,
      redirect: "manual",
    });
    const text = await response.text();
    if (!response.ok) {
      throw new Error(`the management API returned HTTP status ${response.status}`);
    }
    return { text, dateMs: Date.parse(response.headers.get("date") ?? "") };
  });
}
