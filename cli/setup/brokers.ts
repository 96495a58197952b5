/**
 * Finds the package of a URL's broker, and loads only that one.
 *
 * @module
 */

import { cleanUrl, rethrow, type Transport } from "@bq/core/transport";
import { UsageError } from "../terminal/exit.ts";
import { optionalPackage } from "./optional_package.ts";
import { VERSION } from "./version.ts";

/** Matches the start of a URL, and names and loads the package. */
type Broker = readonly [start: RegExp, name: string, load: () => Promise<unknown>];

// `optional_package.ts` says what `as string` and `catch` are for.
const BROKERS: readonly Broker[] = [
  [/^redis[\w+-]*:\/\//i, "redis", () => import("@bq/redis" as string).catch(rethrow)],
  [/^amqps?:\/\//i, "rabbitmq", () => import("@bq/rabbitmq" as string).catch(rethrow)],
  [/^kafka[\w+]*:\/\//i, "kafka", () => import("@bq/kafka" as string).catch(rethrow)],
  [/^artemis[\w+]*:\/\//i, "artemis", () => import("@bq/artemis" as string).catch(rethrow)],
  [/^(pulsar[\w+]*|wss?):\/\//i, "pulsar", () => import("@bq/pulsar" as string).catch(rethrow)],
  [/^sqs[\w+]*:/i, "sqs", () => import("@bq/sqs" as string).catch(rethrow)],
  [
    /^sb:\/\/|(^|;)\s*Endpoint=sb:/i,
    "azure-service-bus",
    () => import("@bq/azure-service-bus" as string).catch(rethrow),
  ],
];

/** Makes the transport of a URL. No error quotes the URL. */
export async function transportOf(given: string): Promise<Transport> {
  const url = cleanUrl("url", given);
  const loaded = await packageOf(url);
  return (loaded as { transportFromUrl(url: string): Transport }).transportFromUrl(url);
}

/** Loads the package of a URL's broker. */
export async function packageOf(url: string): Promise<unknown> {
  const [, name, load] = BROKERS.find(([start]) => start.test(url)) ?? [];
  if (load === undefined) {
    throw new UsageError(
      "Cannot use the broker's URL: it must begin with redis://, rediss://, amqp://, amqps://, " +
        "kafka://, artemis://, pulsar://, ws://, sqs://, sb:// or Endpoint=sb://",
    );
  }
  // After an install from a git URL, each broker is a subpath of the core.
  const inCore = `@bq/core/${name}`;
  const installed = () => load().catch((error) => import(inCore).catch(() => rethrow(error)));
  return await optionalPackage(`@bq/${name}`, installed, `jsr:@bq/${name}@^${VERSION}`);
}
