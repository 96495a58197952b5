/**
 * Makes the client of kafkajs when the user gives none, with its logins.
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
import { aroundLogins } from "./internals/mod.ts";
import { loadKafkajs } from "./load.ts";
import { type SocketFactory, Sockets } from "./sockets.ts";
import type { KafkajsLike } from "./types.ts";

/** Longest time for a connection, in milliseconds. */
const CONNECT_TIMEOUT_MS = 5_000;
/** Timeout of a call of `credentials`, in milliseconds. */
const CREDENTIALS_TIMEOUT_MS = 5_000;
/** kafkajs' level for no log at all: what matters comes as an error or an event. */
const NO_LOG = 0;

/** Makes a client of kafkajs, not yet connected. */
export async function ownClient(
  { clientOptions, credentials, saslMechanism }: ResolvedBroker,
): Promise<KafkaClient> {
  const kafkajs = await loadKafkajs();
  const { brokers, requestTimeout, socketFactory } = clientOptions;
  // A timeout that the user has chosen is the only one.
  const sockets = new Sockets(systemClock, socketFactory as SocketFactory, !requestTimeout);
  const sasl = credentials === undefined
    ? clientOptions.sasl
    : new Login(saslMechanism, credentials);
  const kafka = new kafkajs.Kafka({
    clientId: CLIENT_ID,
    connectionTimeout: CONNECT_TIMEOUT_MS,
    requestTimeout: REQUEST_TIMEOUT_MS,
    logLevel: NO_LOG,
    ...clientOptions,
    brokers: Array.isArray(brokers) ? () => sockets.fromAnswering(brokers) : brokers,
    sasl,
    socketFactory: sockets.open,
  } as never);
  return new Kafkajs(kafka as unknown as KafkajsLike, true, {
    sockets,
    hasLogin: sasl !== undefined,
  });
}

/** The option `sasl` of kafkajs, with fresh credentials for each login. */
class Login {
  readonly mechanism: SaslMechanism;
  username: string | undefined;
  password: string | undefined;
  readonly oauthBearerProvider = (): { value: string | undefined } => ({ value: this.password });
  readonly #credentials: CredentialsOption;
  #wasAccepted = false;

  constructor(mechanism: SaslMechanism, credentials: CredentialsOption) {
    this.mechanism = mechanism;
    this.#credentials = credentials;
    aroundLogins(this, (authenticate) => this.#logIn(authenticate));
  }

  async #logIn(authenticate: () => Promise<void>): Promise<void> {
    let unavailable: unknown;
    try {
      ({ username: this.username, password: this.password } = await this.#ask());
    } catch (error) {
      if (!this.#wasAccepted) throw error;
      // The broker waits in the middle of the login, and the last credentials may still be valid.
      unavailable = error;
    }
    try {
      await authenticate();
      this.#wasAccepted = true;
    } catch (error) {
      if (!this.#wasAccepted || typeof this.#credentials !== "function") throw error;
      // The next answer may be accepted. After an error of this name kafkajs opens a new socket.
      const retry = { name: "KafkaJSConnectionError", retriable: true };
      throw Object.assign(new Error(messageOf(unavailable ?? error)), retry);
    }
  }

  #ask(): Promise<Credentials> {
    const late = (): Error =>
      new ConnectionError(
        `Cannot connect: 'credentials' gave no answer within ${CREDENTIALS_TIMEOUT_MS} ms`,
      );
    const ask = (over: AbortSignal) => askCredentials(this.#credentials, over);
    return withTimeout(CREDENTIALS_TIMEOUT_MS, systemClock, undefined, ask, late);
  }
}
