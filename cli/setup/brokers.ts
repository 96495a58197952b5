/**
 * Maps a broker URL to its transport package, and imports only that package.
 *
 * @module
 */

import { cleanUrl, rethrow, type Transport } from "@bq/core/transport";
import { UsageError } from "../terminal/exit.ts";
import { optionalPackage } from "./optional_package.ts";
import { VERSION } from "./version.ts";

/** A pattern that recognises the broker's URLs, its package name after `@bq/`, and a loader. */
type BrokerPackage = readonly [start: RegExp, name: string, load: () => Promise<unknown>];

// `as string` stops Deno from downloading every transport at startup, and `catch` lets a bundler
// accept a missing package. See `optional_package.ts`.
const BROKER_PACKAGES: readonly BrokerPackage[] = [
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

/** Creates the transport for a URL. Errors never quote the URL, which may contain a password. */
export async function transportOf(rawUrl: string): Promise<Transport> {
  const url = cleanUrl("url", rawUrl);
  const brokerPackage = await importTransport(url);
  return (brokerPackage as { transportFromUrl(url: string): Transport }).transportFromUrl(url);
}

/** Imports the transport package for a URL. */
export async function importTransport(url: string): Promise<unknown> {
  const [, name, load] = BROKER_PACKAGES.find(([pattern]) => pattern.test(url)) ?? [];
  if (load === undefined) {
    throw new UsageError(
      "Cannot use the broker's URL: it must begin with redis://, rediss://, amqp://, amqps://, " +
        "kafka://, artemis://, pulsar://, ws://, sqs://, sb:// or Endpoint=sb://",
    );
  }
  // If the library was installed from a git URL, each transport is a subpath of `@bq/core`.
  const coreSubpath = `@bq/core/${name}`;
  const importInstalled = () =>
    load().catch((error) => import(coreSubpath).catch(() => rethrow(error)));
  return await optionalPackage(`@bq/${name}`, importInstalled, `jsr:@bq/${name}@^${VERSION}`);
}
