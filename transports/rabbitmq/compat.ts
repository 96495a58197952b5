/**
 * Declares the deprecated types and options of `@bq/rabbitmq`, and translates those options to
 * their replacements before `resolveOptions` validates them.
 *
 * @module
 */

import { checkOptions, flag, plainName, refuseOption, respellOptions } from "@bq/core/transport";
import type { RabbitConnection } from "./client.ts";

/**
 * Additional socket options, which are passed on to amqplib.
 *
 * @deprecated Use `RabbitmqClientOptions`.
 */
export interface ConnectionOptions {
  /** A socket option, such as `ca` or `servername`. */
  readonly [option: string]: unknown;
}

/**
 * Options for declaring work queues.
 *
 * @deprecated Use the option `arguments`.
 */
export interface QueueOptions {
  /** The queue arguments to declare with. */
  readonly arguments?: Readonly<Record<string, unknown>>;
}

/**
 * The transport's deprecated options.
 *
 * @internal
 */
export interface DeprecatedOptions {
  /**
   * An existing amqplib connection.
   *
   * @deprecated Use `client`.
   */
  readonly connection?: RabbitConnection;
  /**
   * Additional socket options.
   *
   * @deprecated Use `clientOptions`.
   */
  readonly socket?: ConnectionOptions;
  /**
   * How queues are prepared: false does nothing, `"passive"` checks, and an object declares them.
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
   * If true, publishes are delayed through the delay queues.
   *
   * @deprecated Use `delay: "queues"`.
   */
  readonly delayQueues?: boolean;
}

/** Returns the options with each deprecated option translated to its replacement. */
export function translateDeprecatedOptions<Options extends DeprecatedOptions>(
  options: Options,
): Options {
  return respellOptions(options, {
    connection: (_, client) => ({ client }),
    socket: (_, clientOptions) => ({ clientOptions }),
    declare(name, value) {
      if (value === false) return { queues: "leave" };
      if (value === "passive") return { queues: "passive" };
      if (typeof value !== "object" || value === null) {
        refuseOption(name, value, "false, 'passive' or an object");
      }
      // Any object, even `{}`, means "always declare work queues", so `arguments` must be set.
      // The empty check only admits the key. Its value is validated later, as a current option.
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
