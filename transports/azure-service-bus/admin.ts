/**
 * Inspects an entity without a lock: its messages, and its `MaxDeliveryCount`.
 *
 * @module
 */

import { type TransportContext, unlessAborted, withTimeout } from "@bq/core/transport";
import { type ReceivedMessage, receiverOptions } from "./client.ts";
import type { BrokerConnection, Connection } from "./connection.ts";
import { assertEntity } from "./entities.ts";
import { connectionError, kindOf } from "./errors.ts";
import { sequenceOf } from "./message.ts";
import { httpUrl } from "./options.ts";
import { asLong, contextOf } from "./sdk_internals.ts";
import { authorization } from "./tokens.ts";

const MAX_PAGE_MESSAGES = 250;
const DESCRIPTION_TIMEOUT_MS = 10_000;
/** The wait that the service asks for when it throttles, and the number of such waits for one page. */
const THROTTLE_INTERVAL_MS = 2_000;
const MAX_THROTTLES = 10;

/**
 * Peeks at the messages of an entity, in the order of their sequence numbers.
 *
 * @throws {ConnectionError} `fatal` when the entity is missing or the login may not read it.
 */
export async function* browse(
  { connection, context }: { connection: BrokerConnection; context: TransportContext },
  entity: string,
  max: number = Infinity,
): AsyncGenerator<ReceivedMessage> {
  assertEntity(entity);
  for (let next = 0n, left = max, throttles = 0; left > 0;) {
    let page: ReceivedMessage[];
    try {
      const { client, ended } = await connection.open();
      // A receiver that only peeks has no link of its own to close.
      const peeking = client.createReceiver(entity, receiverOptions())
        .peekMessages(Math.min(left, MAX_PAGE_MESSAGES), { fromSequenceNumber: asLong(next) });
      page = await unlessAborted(peeking, ended);
    } catch (error) {
      if (kindOf(error) !== "throttled" || ++throttles > MAX_THROTTLES) {
        throw connectionError(`peek at '${entity}'`, error);
      }
      await context.clock.sleep(THROTTLE_INTERVAL_MS, connection.current?.ended);
      continue;
    }
    if (page.length === 0) return;
    yield* page;
    next = sequenceOf(page.at(-1)!) + 1n;
    left -= page.length;
    throttles = 0;
  }
}

/**
 * Warns when the service can move a message before the worker has used its attempts. The check needs
 * the Manage right and HTTPS, and does nothing without them. Contract: A14.
 */
export async function checkMaxDeliveryCount(
  connection: Connection,
  context: TransportContext,
  entity: string,
  maxAttempts: number,
): Promise<void> {
  const description = await withTimeout(
    DESCRIPTION_TIMEOUT_MS,
    context.clock,
    connection.ended,
    (signal) => describe(connection, entity, signal).catch(() => ""),
  );
  const count = /<MaxDeliveryCount>(\d+)</.exec(description)?.[1];
  if (count === undefined || Number(count) > maxAttempts) return;
  context.emit({
    type: "warning",
    code: "maxDeliveryCount",
    message: `'${entity}' has MaxDeliveryCount ${count} and the worker has maxAttempts ` +
      `${maxAttempts}: Service Bus can move a message to '${entity}/$deadletterqueue' before the ` +
      `worker dead-letters it; set MaxDeliveryCount above ${maxAttempts}`,
  });
}

/** Returns the Atom description of an entity. */
async function describe(
  { client }: Connection,
  entity: string,
  signal: AbortSignal,
): Promise<string> {
  const { config, tokenCredential } = contextOf(client);
  const { host } = new URL(config.endpoint);
  const url = httpUrl({ host, emulator: config.useDevelopmentEmulator === true }, entity);
  const headers = {
    authorization: await unlessAborted(authorization(tokenCredential, url), signal),
  };
  const response = await fetch(`${url}?api-version=2021-05`, {
    headers,
    signal,
    redirect: "manual",
  });
  return await response.text();
}
