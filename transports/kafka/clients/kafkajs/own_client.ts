/**
 * Creates the transport's own kafkajs client, which is used unless the user passes one in.
 *
 * @module
 */

import {
  askCredentials,
  ConnectionError,
  type Credentials,
  type CredentialsOption,
  messageOf,
  systemClock,
  withTimeout,
} from "@bq/core/transport";
import { CLIENT_ID, type KafkaClient, REQUEST_TIMEOUT_MS } from "../../client.ts";
import type { ResolvedBroker, SaslMechanism } from "../../options.ts";
import { Kafkajs } from "./client.ts";
import { wrapLogins } from "./internals/mod.ts";
import { loadKafkajs } from "./load.ts";
import { type SocketFactory, Sockets } from "./sockets.ts";
import type { KafkajsLike } from "./types.ts";

const CONNECT_TIMEOUT_MS = 5_000;
const CREDENTIALS_TIMEOUT_MS = 5_000;
/** The `logLevel` that turns logging off. Everything that matters surfaces as an error or event. */
const LOG_LEVEL_NOTHING = 0;

/** Creates a client that is not yet connected. */
export async function ownClient(
  { clientOptions, credentials, saslMechanism }: ResolvedBroker,
): Promise<KafkaClient> {
  const kafkajs = await loadKafkajs();
  const { brokers, requestTimeout, socketFactory } = clientOptions;
  // `Sockets` probes a silent broker and drops it early, unless the user has set `requestTimeout`.
  const sockets = new Sockets(systemClock, socketFactory as SocketFactory, !requestTimeout);
  const sasl = credentials === undefined
    ? clientOptions.sasl
    : new Login(saslMechanism, credentials);
  const kafka = new kafkajs.Kafka({
    clientId: CLIENT_ID,
    connectionTimeout: CONNECT_TIMEOUT_MS,
    requestTimeout: REQUEST_TIMEOUT_MS,
    logLevel: LOG_LEVEL_NOTHING,
    ...clientOptions,
    // kafkajs tries the first entry first, so start with the broker that responded most recently.
    brokers: Array.isArray(brokers) ? () => sockets.responsiveFirst(brokers) : brokers,
    sasl,
    socketFactory: sockets.open,
  } as never);
  return new Kafkajs(kafka as unknown as KafkajsLike, /* idempotent */ true, {
    sockets,
    hasLogin: sasl !== undefined,
  });
}

/**
 * The kafkajs option `sasl`. kafkajs reads the public fields during each login, and `#logIn`
 * refreshes them just before, so that rotated passwords and new tokens take effect.
 */
class Login {
  readonly mechanism: SaslMechanism;
  username: string | undefined;
  password: string | undefined;
  readonly oauthBearerProvider = (): { value: string | undefined } => ({ value: this.password });
  readonly #credentials: CredentialsOption;
  /** True once any login has succeeded. Until then, every failure is passed on unchanged. */
  #hasLoggedIn = false;

  constructor(mechanism: SaslMechanism, credentials: CredentialsOption) {
    this.mechanism = mechanism;
    this.#credentials = credentials;
    // Makes kafkajs run each login that uses this object through `#logIn`.
    wrapLogins(this, (authenticate) => this.#logIn(authenticate));
  }

  async #logIn(authenticate: () => Promise<void>): Promise<void> {
    let credentialsError: unknown;
    try {
      ({ username: this.username, password: this.password } = await this.#fetchCredentials());
    } catch (error) {
      if (!this.#hasLoggedIn) throw error;
      // The broker is waiting mid-login, so try the previous credentials, which may still be valid.
      credentialsError = error;
    }
    try {
      await authenticate();
      this.#hasLoggedIn = true;
    } catch (error) {
      if (!this.#hasLoggedIn || typeof this.#credentials !== "function") throw error;
      // The user's `credentials` function may return valid credentials next time. An error with
      // this name makes kafkajs retry on a new socket.
      const retriableFields = { name: "KafkaJSConnectionError", retriable: true };
      throw Object.assign(new Error(messageOf(credentialsError ?? error)), retriableFields);
    }
  }

  #fetchCredentials(): Promise<Credentials> {
    const timeoutError = (): Error =>
      new ConnectionError(
        `Cannot connect: the 'credentials' function timed out after ${CREDENTIALS_TIMEOUT_MS} ms`,
      );
    const request = (timeout: AbortSignal) => askCredentials(this.#credentials, timeout);
    return withTimeout(CREDENTIALS_TIMEOUT_MS, systemClock, undefined, request, timeoutError);
  }
}
