/**
 * Options of the Artemis transport, and what of them a URL says.
 *
 * @module
 */

import {
  BabelQueueError,
  type BrokerUrl,
  checkCredentials,
  checkOptions,
  type CredentialsOption,
  duration,
  flag,
  integer,
  type OptionCheck,
  plainName,
  readBrokerUrl,
  refuseOption,
  text,
  type TlsOptions,
} from "@bq/core/transport";
import type { AmqpConnection } from "./client.ts";
import type { Login, Target } from "./connecting/dial.ts";
import { currentOptions, type DeprecatedOptions, loginOver } from "./compat.ts";

/** Options of a connection, with the names of rhea. Those of TLS need an `artemis+ssl://` URL. */
export interface ArtemisClientOptions extends TlsOptions {
  /**
   * Name under which the broker lists the connection.
   *
   * @default {a random UUID}
   */
  readonly container_id?: string;
  /** Virtual host, for a broker that has several. */
  readonly hostname?: string;
  /** Largest frame that the broker may send, in bytes. */
  readonly max_frame_size?: number;
  /** Highest channel number; each queue in use needs up to two channels. */
  readonly channel_max?: number;
  /** Properties that the broker shows for the connection. */
  readonly properties?: Readonly<Record<string, unknown>>;
}

/** Options of {@linkcode artemis}. Give a `url`, or a `client` of your own. */
export interface ArtemisOptions extends DeprecatedOptions {
  /**
   * URL of the broker's AMQP acceptor: `artemis://`, or `artemis+ssl://` for TLS, with user and
   * password if the broker needs them. Several hosts, separated by commas, are tried in order.
   *
   * @default {"artemis://localhost:5672"}
   */
  // Contract: X17.
  readonly url?: string;
  /**
   * An existing connection of rhea. You own it: the transport does not close it and does not
   * reconnect it.
   *
   * @default {undefined}
   */
  readonly client?: AmqpConnection;
  /**
   * User and password, or a function that returns them before every connection attempt. Use a
   * function for rotated passwords and for tokens that expire. `username` is `anonymous` by
   * default. It overrides a login in the URL, with the warning `setting`. With neither, the login
   * is anonymous.
   *
   * @default {undefined}
   */
  readonly credentials?: CredentialsOption;
  /**
   * More options for the connections that the transport opens: TLS, and fields of the AMQP open
   * frame.
   *
   * @default {{}}
   */
  readonly clientOptions?: ArtemisClientOptions;
  /**
   * Idle timeout, in milliseconds; at most 1,073,741,823. The connection counts as lost when the
   * broker is silent for twice this time.
   *
   * @default {15000}
   */
  readonly idleTimeoutMs?: number;
  /**
   * True if the broker can schedule messages. Artemis can, ActiveMQ Classic needs its scheduler
   * turned on, and Qpid needs `holdOnPublishEnabled` on the queue. With false a delayed publish is
   * refused, and the worker delays retries locally.
   *
   * @default {true}
   */
  readonly scheduler?: boolean;
}

/** Options with every default filled in. */
export interface ResolvedOptions {
  /** The first host of the URL, with all that a dial needs. */
  readonly target: Target;
  /** The further hosts, such as the backup of that broker. */
  readonly others: readonly Pick<Target, "host" | "port">[];
  /** The login of the URL, where the option `credentials` replaces it. */
  readonly replaced: Login;
  readonly client: AmqpConnection | undefined;
  readonly scheduler: boolean;
}

const PLAIN_PORT = 5672;
const TLS_PORT = 5671;
/** Twice that is waited, and a longer timer would fire at once. */
const MAX_IDLE_MS = 2 ** 30 - 1;

const object: OptionCheck = (name, value) => {
  if (typeof value !== "object" || value === null) refuseOption(name, value, "an object");
};

/** Checks of the client options that go into the open frame; all others go to TLS. */
const OPEN_CHECKS: Readonly<Record<string, OptionCheck>> = {
  container_id: plainName,
  hostname: plainName,
  max_frame_size: integer(512),
  channel_max: integer(1),
  properties: object,
};

const CHECKS: Record<Exclude<keyof ArtemisOptions, keyof DeprecatedOptions>, OptionCheck> = {
  url(name, value) {
    text(name, value);
    const { hosts, path = "", query } = readUrl(value as string, name);
    const why = hosts.some(({ host }) => host === "")
      ? "a URL of the form artemis://host:port or artemis+ssl://host:port"
      : path !== "" || query.size > 0
      ? "a URL that ends with the port; the queue is an option of BabelQueue"
      : undefined;
    // The value is not shown, since it may hold a password.
    if (why === undefined) return;
    throw new BabelQueueError("invalid_option", `Cannot use option '${name}': it must be ${why}`);
  },
  client(name, value) {
    const { create_session, is_open, on } = (value ?? {}) as Partial<AmqpConnection>;
    if ([create_session, is_open, on].some((member) => typeof member !== "function")) {
      refuseOption(name, value, "a connection of rhea");
    }
  },
  credentials: (_name, value) => void checkCredentials(value as CredentialsOption),
  clientOptions: object,
  idleTimeoutMs: (name, value) => {
    duration(1)(name, value);
    if ((value as number) > MAX_IDLE_MS) {
      refuseOption(name, value, `at most ${MAX_IDLE_MS} ms, since timers take 31 bits`);
    }
  },
  scheduler: flag,
};

function readUrl(url: string, option: string): BrokerUrl {
  const form = "artemis://host:port or artemis+ssl://host:port";
  return readBrokerUrl(url, { option, form, schemes: ["artemis", "artemis+ssl"], manyHosts: true });
}

/**
 * Checks the options, reads the URL, and fills in the defaults.
 *
 * @param given The user's options.
 * @returns Every option, set.
 * @throws {BabelQueueError} `invalid_option`, naming option and bound.
 */
export function resolveOptions(given: ArtemisOptions): ResolvedOptions {
  const options = checkOptions(currentOptions(given), CHECKS);
  const { url = "artemis://localhost", client, scheduler = true } = options;
  if (client !== undefined) refuseBeside(options);
  const { scheme, username, password, hosts } = readUrl(url, "url");
  const inUrl: Login = { username: username || undefined, password: password || undefined };
  const secure = scheme === "artemis+ssl";
  const { open = [], tls = [] } = Object.groupBy(
    Object.entries(options.clientOptions ?? {}),
    ([name]) => Object.hasOwn(OPEN_CHECKS, name) ? "open" : "tls",
  );
  if (tls[0] !== undefined && !secure) {
    const known = Object.keys(OPEN_CHECKS).join(", ");
    throw new BabelQueueError(
      "invalid_option",
      `Cannot set option 'clientOptions.${tls[0][0]}': TLS is used with a URL of the form ` +
        `artemis+ssl://host:port, and without TLS the options are ${known}`,
    );
  }
  const [first, ...others] = hosts.map(({ host, port }) => ({
    host,
    port: port ?? (secure ? TLS_PORT : PLAIN_PORT),
  }));
  return {
    client,
    scheduler,
    others,
    replaced: options.credentials !== undefined && (username || password) ? inUrl : {},
    target: {
      ...first!,
      tls: secure ? Object.fromEntries(tls) : undefined,
      login: options.credentials ?? loginOver(inUrl, given),
      open: checkOptions(Object.fromEntries(open), OPEN_CHECKS, "clientOptions."),
      idleTimeoutMs: options.idleTimeoutMs ?? 15_000,
    },
  };
}

/** A given connection is made already, so options of a dial are refused beside it. */
function refuseBeside(options: ArtemisOptions): void {
  const beside = Object.keys(options).find((name) => name !== "client" && name !== "scheduler");
  if (beside === undefined) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot set option '${beside}' together with 'client': that connection is already configured`,
  );
}
