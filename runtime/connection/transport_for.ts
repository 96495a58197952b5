/**
 * Chooses a transport by URL, so that a program can take its broker from its environment.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { callable, checkOptions, refuseOption } from "../../internal/util/option_checks.ts";
import { cleanUrl } from "../../transports/kit/broker_url.ts";
import type { Transport } from "../../transports/kit/transport.ts";
import { factoryNameFor, importAdviceFor, URL_SCHEMES } from "./url_schemes.ts";

/**
 * The transports among which {@linkcode transportFor} chooses. Each is the function of that name,
 * or your own function that adds options, such as `(url) => kafka(url, { groupId: "mail" })`.
 */
export interface TransportFactories<Result = Transport> {
  /** For `memory://`. */
  readonly memory?: () => Result;
  /** For `redis://` and `rediss://`. */
  readonly redis?: (url: string) => Result;
  /** For `amqp://` and `amqps://`. */
  readonly rabbitmq?: (url: string) => Result;
  /** For `kafka://` and `kafka+ssl://`. */
  readonly kafka?: (url: string) => Result;
  /** For `artemis://` and `artemis+ssl://`. */
  readonly artemis?: (url: string) => Result;
  /** For `ws://`, `wss://`, `pulsar://` and `pulsar+ssl://`. */
  readonly pulsar?: (url: string) => Result;
  /** For `sqs://`. */
  readonly sqs?: (url: string) => Result;
  /** For `sb://`, and a connection string with `Endpoint=sb://`. */
  readonly serviceBus?: (url: string) => Result;
}

/**
 * Creates the transport that a URL names, choosing among those that you list. It does not connect,
 * and imports nothing, so a bundle contains only the listed brokers. `memory://` works only if you
 * list `memory`.
 *
 * @param url The broker's URL, usually from an environment variable.
 * @param factories The transports that the program supports.
 * @returns The result of the chosen function.
 * @throws {BabelQueueError} `invalid_option` if the URL is missing or invalid, or its transport is
 *   not listed. The error never quotes the URL.
 *
 * @example Take the broker from the environment
 * ```ts
 * import { BabelQueue, memory, transportFor } from "@bq/core";
 * import assert from "node:assert/strict";
 *
 * const env = { BQ_URL: "memory://" };
 * // Add `redis` from "@bq/redis", or any other broker.
 * const bq = new BabelQueue(transportFor(env.BQ_URL, { memory }));
 * assert.equal(bq.transport.name, "memory");
 * await bq.close();
 * ```
 */
export function transportFor<Result = Transport>(
  url: string | undefined,
  factories: TransportFactories<NoInfer<Result>>,
): Result {
  const checks = Object.fromEntries(URL_SCHEMES.map(({ factory }) => [factory, callable]));
  const listed = checkOptions(factories, checks, "factories.");
  const beginnings = URL_SCHEMES.filter(({ factory }) => factory in listed)
    .map(({ examples }) => examples).join(", ").replace(/, (?!.*, )/, " or ");
  if (beginnings === "") refuse("no transport is listed; pass an object such as { memory, redis }");
  if (typeof (url ?? "") !== "string") refuseOption("url", url, "a string");
  const cleanedUrl = cleanUrl("url", url ?? "");
  if (cleanedUrl === "") refuse(`the URL is missing; set one that begins with ${beginnings}`);
  const name = factoryNameFor(cleanedUrl) ?? refuse(`the URL must begin with ${beginnings}`);
  if (listed[name] === undefined) {
    refuse(`the URL needs '${name}', which is not listed; ${importAdviceFor(name)} and list it`);
  }
  if (name !== "memory") return listed[name](cleanedUrl);
  if (!/^memory:\/\/$/i.test(cleanedUrl)) refuse("write memory:// without a host or options");
  return listed.memory!();
}

function refuse(reason: string): never {
  throw new BabelQueueError("invalid_option", `Cannot choose a transport: ${reason}`);
}
