/**
 * The deprecated names and options of `@bq/rabbitmq`.
 *
 * @module
 */

import { checkOptions, flag, plainName, refuseOption, respellOptions } from "@bq/core/transport";
import type { RabbitConnection } from "./client.ts";

/**
 * Options of the sockets.
 *
 * @deprecated Use `RabbitmqClientOptions`.
 */
export interface ConnectionOptions {
  /** One option. */
  readonly [option: string]: unknown;
}

/**
 * The declaration of work queues.
 *
 * @deprecated Use the option `arguments`.
 */
export interface QueueOptions {
  /** Arguments of the declaration. */
  readonly arguments?: Readonly<Record<string, unknown>>;
}

/**
 * The deprecated options of the transport.
 *
 * @internal
 */
export interface DeprecatedOptions {
  /**
   * A ready connection of amqplib.
   *
   * @deprecated Use `client`.
   */
  readonly connection?: RabbitConnection;
  /**
   * Further options of the sockets.
   *
   * @deprecated Use `clientOptions`.
   */
  readonly socket?: ConnectionOptions;
  /**
   * Preparation of a queue before its first use.
   *
   * @deprecated Use `queues: "leave"`, `queues: "passive"` or `arguments`.
   */
  readonly declare?: false | "passive" | QueueOptions;
  /**
   * The exchange that delays publishes and retries.
   *
   * @deprecated Use `delay: { exchange }`.
   */
  readonly delayExchange?: string;
  /**
   * True delays publishes through the delay queues.
   *
   * @deprecated Use `delay: "queues"`.
   */
  readonly delayQueues?: boolean;
}

/** Returns the options in their current spelling. */
export function currentOptions<Options extends DeprecatedOptions>(options: Options): Options {
  return respellOptions(options, {
    connection: (_, client) => ({ client }),
    socket: (_, clientOptions) => ({ clientOptions }),
    declare(name, value) {
      if (value === false) return { queues: "leave" };
      if (value === "passive") return { queues: "passive" };
      if (typeof value !== "object" || value === null) {
        refuseOption(name, value, "false, 'passive' or an object");
      }
      // An object declares the work queues even without arguments.
      return { arguments: {}, ...checkOptions(value, { arguments: () => {} }, `${name}.`) };
    },
    delayExchange(name, exchange) {
      plainName(name, exchange);
      return { delay: { exchange } };
    },
    delayQueues(name, value) {
      flag(name, value);
      return value ? { delay: "queues" } : {};
    },
  });
}
