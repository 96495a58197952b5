/**
 * Maps a broker URL to its transport package, and imports only that package.
 *
 * @module
 */

import { type TransportFactories, transportFor } from "@bq/core";
import { cleanUrl, rethrow, type Transport } from "@bq/core/transport";
import { UsageError } from "../terminal/exit.ts";
import { optionalPackage } from "./optional_package.ts";
import { VERSION } from "./version.ts";

type Factory = (url: string, options?: object) => Transport;

/** Returns a factory for `transportFor` that imports the package `@bq/<name>`. */
function importer(name: string, load: () => Promise<unknown>): () => Promise<unknown> {
  // If the library was installed from a git URL, each transport is a subpath of `@bq/core`.
  const coreSubpath = `@bq/core/${name}`;
  const importInstalled = () =>
    load().catch((error) => import(coreSubpath).catch(() => rethrow(error)));
  return () => optionalPackage(`@bq/${name}`, importInstalled, `jsr:@bq/${name}@^${VERSION}`);
}

// `as string` stops Deno from downloading every transport at startup, and `catch` lets a bundler
// accept a missing package. See `optional_package.ts`.
const IMPORTERS: TransportFactories<Promise<unknown>> = {
  redis: importer("redis", () => import("@bq/redis" as string).catch(rethrow)),
  rabbitmq: importer("rabbitmq", () => import("@bq/rabbitmq" as string).catch(rethrow)),
  kafka: importer("kafka", () => import("@bq/kafka" as string).catch(rethrow)),
  artemis: importer("artemis", () => import("@bq/artemis" as string).catch(rethrow)),
  pulsar: importer("pulsar", () => import("@bq/pulsar" as string).catch(rethrow)),
  sqs: importer("sqs", () => import("@bq/sqs" as string).catch(rethrow)),
  serviceBus: importer(
    "azure-service-bus",
    () => import("@bq/azure-service-bus" as string).catch(rethrow),
  ),
};

/** Creates the transport for a URL. Errors never quote the URL, which may contain a password. */
export async function transportOf(rawUrl: string): Promise<Transport> {
  const url = cleanUrl("url", rawUrl);
  const brokerPackage = await importTransport(url) as Record<string, Factory>;
  // Each package exports its factory under its name in `IMPORTERS`.
  const name = Object.keys(IMPORTERS).find((name) => name in brokerPackage)!;
  // An operator must be able to inspect and empty a Redis server that evicts keys.
  return brokerPackage[name]!(url, name === "redis" ? { allowEviction: true } : undefined);
}

export async function importTransport(url: string): Promise<unknown> {
  if (/^memory:/i.test(url)) {
    throw new UsageError(
      "Cannot use the broker's URL: the queues of memory:// exist only inside their own process",
    );
  }
  return await transportFor<Promise<unknown>>(url, IMPORTERS);
}
