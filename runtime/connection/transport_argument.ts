/**
 * Checks that a client's first argument is a transport, and explains common mistakes.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import type { Transport } from "../../transports/kit/transport.ts";

/** For each URL scheme, the package and the function that create its transport. */
const FACTORIES_BY_SCHEME: readonly (readonly [scheme: RegExp, name: string, make: string])[] = [
  [/^rediss?:/i, "@bq/redis", "redis"],
  [/^amqps?:/i, "@bq/rabbitmq", "rabbitmq"],
  [/^kafka(\+ssl)?:/i, "@bq/kafka", "kafka"],
  [/^artemis(\+ssl)?:/i, "@bq/artemis", "artemis"],
  [/^(wss?|pulsar(\+ssl)?):/i, "@bq/pulsar", "pulsar"],
  [/^(sb|(azure)?servicebus):|^Endpoint=sb:/i, "@bq/azure-service-bus", "serviceBus"],
  [/^sqs:/i, "@bq/sqs", "sqs"],
];

/**
 * Throws if `value` is not a transport, with a hint on how to create one.
 *
 * @throws {BabelQueueError} `invalid_option`.
 */
export function assertTransport(value: unknown): asserts value is Transport {
  const { open, policy, capabilities } = (value ?? {}) as Partial<Transport>;
  if (typeof open === "function" && policy && capabilities) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot create a client: the first argument must be a transport${hintFor(value)}`,
  );
}

function hintFor(value: unknown): string {
  if (typeof value === "function") return ", not a function; call the function, as in memory()";
  const url = value instanceof URL ? value.href : value;
  if (typeof url !== "string") return "";
  if (/^memory:/i.test(url)) {
    return ', not a URL; import { memory } from "@bq/core" and write new BabelQueue(memory())';
  }
  const match = FACTORIES_BY_SCHEME.find(([scheme]) => scheme.test(url));
  if (match === undefined) return ', not a string; for example, use memory() from "@bq/core"';
  // The hint does not quote the URL, which may contain a password.
  const [, packageName, factory] = match;
  return `, not a URL; write: import { ${factory} } from "${packageName}"; ` +
    `new BabelQueue(${factory}(url))`;
}
