/**
 * Defines the Artemis transport's options, validates them, and combines them with the URL and the
 * defaults.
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

/** Connection options, named as in rhea. The TLS options require an `artemis+ssl://` URL. */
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

/** Options of {@linkcode artemis}. Pass either a `url` or your own `client`. */
export interface ArtemisOptions {
  /**
   * URL of the broker's AMQP acceptor: `artemis://`, or `artemis+ssl://` for TLS, with user and
   * password if the broker needs them. Several hosts, separated by commas, are tried in order.
   *
   * @default {"artemis://localhost:5672"}
   */
  // `artemis://` stands for `amqp://`, and `artemis+ssl://` for `amqps://`. Contract: X17.
  readonly url?: string;
  /**
   * An existing rhea connection. You own it: the transport neither closes nor reconnects it.
   *
   * If it is lost, the worker stops once rhea gives up reconnecting, which depends on the
   * connection's own settings.
   *
   * @default {undefined}
   */
  readonly client?: AmqpConnection;
  /**
   * User and password, or a function that returns them before every connection attempt. Use a
   * function for rotated passwords and for tokens that expire. `username` defaults to `anonymous`.
   * If the URL has a login too, this option overrides it and the warning `setting` is emitted. With
   * neither, the login is anonymous.
   *
   * For non-ASCII credentials on Java 17, start Artemis with `-Dfile.encoding=UTF-8`.
   *
   * @default {undefined}
   */
  readonly credentials?: CredentialsOption;
  /**
   * Further options for the connections that the transport opens: TLS options, and fields of the
   * AMQP open frame.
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
   * turned on, and Qpid needs `holdOnPublishEnabled` on the queue. If false, a delayed publish is
   * refused, and the worker delays retries locally.
   *
   * Qpid releases due messages once per `housekeepingCheckPeriod` (30 s). With Qpid, true always
   * causes the warning `noScheduler`.
   *
   * If the broker does not advertise delays, as Qpid does not, a delayed publish is refused unless
   * you set this option explicitly.
   *
   * @default {true}
   */
  readonly scheduler?: boolean;
}

/** The validated options, with the URL parsed and every default filled in. */
export interface ResolvedOptions {
  /** The URL's first host, with all the settings needed to connect to it. */
  readonly target: Target;
  /** The URL's remaining hosts, such as a backup broker. */
  readonly backupHosts: readonly Pick<Target, "host" | "port">[];
  /** The URL's login if `credentials` overrides it, so that a warning can say so. Else empty. */
  readonly overriddenLogin: Login;
  readonly client: AmqpConnection | undefined;
  readonly scheduler: boolean;
  readonly isSchedulerExplicit: boolean;
}

const DEFAULT_PORT = 5672;
const DEFAULT_TLS_PORT = 5671;
/** The transport waits twice the idle timeout, and a timer above 2^31 - 1 ms fires immediately. */
const MAX_IDLE_TIMEOUT_MS = 2 ** 30 - 1;

const checkObject: OptionCheck = (name, value) => {
  if (typeof value !== "object" || value === null) refuseOption(name, value, "an object");
};

/** Checks for the `clientOptions` that go into the AMQP open frame. All others are TLS options. */
const OPEN_FRAME_CHECKS: Readonly<Record<string, OptionCheck>> = {
  container_id: plainName,
  hostname: plainName,
  max_frame_size: integer(512), // The smallest limit that AMQP allows.
  channel_max: integer(1),
  properties: checkObject,
};

const OPTION_CHECKS: Record<keyof ArtemisOptions, OptionCheck> = {
  url(name, value) {
    text(name, value);
    const { hosts, path = "", query } = readUrl(value as string, name);
    const unmetRequirement = hosts.some(({ host }) => host === "")
      ? "a URL of the form artemis://host:port or artemis+ssl://host:port"
      : path !== "" || query.size > 0
      ? "a URL with no path or query after the port; set the queue in the BabelQueue options"
      : undefined;
    if (unmetRequirement === undefined) return;
    // The message does not quote the URL, which may contain a password.
    throw new BabelQueueError(
      "invalid_option",
      `Cannot use option '${name}': it must be ${unmetRequirement}`,
    );
  },
  client(name, value) {
    const { create_session, is_open, on } = (value ?? {}) as Partial<AmqpConnection>;
    if ([create_session, is_open, on].some((member) => typeof member !== "function")) {
      refuseOption(name, value, "a rhea connection");
    }
  },
  credentials: (_name, value) => void checkCredentials(value as CredentialsOption),
  clientOptions: checkObject,
  idleTimeoutMs: (name, value) => {
    duration(1)(name, value);
    if ((value as number) > MAX_IDLE_TIMEOUT_MS) {
      refuseOption(
        name,
        value,
        `at most ${MAX_IDLE_TIMEOUT_MS} ms, because more would overflow a JavaScript timer`,
      );
    }
  },
  scheduler: flag,
};

function readUrl(url: string, option: string): BrokerUrl {
  const form = "artemis://host:port or artemis+ssl://host:port";
  return readBrokerUrl(url, { option, form, schemes: ["artemis", "artemis+ssl"], manyHosts: true });
}

/**
 * Validates the user's options, parses the URL, and fills in the defaults.
 *
 * @throws {BabelQueueError} `invalid_option`, naming the option and the rule that it breaks.
 */
export function resolveOptions(userOptions: ArtemisOptions): ResolvedOptions {
  const options = checkOptions(userOptions, OPTION_CHECKS);
  const { url = "artemis://localhost", client, scheduler = true } = options;
  if (client !== undefined) refuseOptionsWithClient(options);
  const { scheme, username, password, hosts } = readUrl(url, "url");
  const urlLogin: Login = { username: username || undefined, password: password || undefined };
  const usesTls = scheme === "artemis+ssl";
  const { open: openFrameEntries = [], tls: tlsEntries = [] } = Object.groupBy(
    Object.entries(options.clientOptions ?? {}),
    ([name]) => Object.hasOwn(OPEN_FRAME_CHECKS, name) ? "open" : "tls",
  );
  if (tlsEntries[0] !== undefined && !usesTls) {
    const allowedNames = Object.keys(OPEN_FRAME_CHECKS).join(", ");
    throw new BabelQueueError(
      "invalid_option",
      `Cannot set option 'clientOptions.${tlsEntries[0][0]}': TLS options require an ` +
        `artemis+ssl:// URL; without TLS, the valid options are ${allowedNames}`,
    );
  }
  const [firstHost, ...others] = hosts.map(({ host, port }) => ({
    host,
    port: port ?? (usesTls ? DEFAULT_TLS_PORT : DEFAULT_PORT),
  }));
  return {
    client,
    scheduler,
    isSchedulerExplicit: options.scheduler !== undefined,
    backupHosts: others,
    overriddenLogin: options.credentials !== undefined && (username || password) ? urlLogin : {},
    target: {
      ...firstHost!,
      tls: usesTls ? Object.fromEntries(tlsEntries) : undefined,
      login: options.credentials ?? urlLogin,
      open: checkOptions(Object.fromEntries(openFrameEntries), OPEN_FRAME_CHECKS, "clientOptions."),
      idleTimeoutMs: options.idleTimeoutMs ?? 15_000,
    },
  };
}

/** Throws if `client` is combined with an option that applies only when the transport connects. */
function refuseOptionsWithClient(options: ArtemisOptions): void {
  const conflict = Object.keys(options).find((name) => name !== "client" && name !== "scheduler");
  if (conflict === undefined) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot set option '${conflict}' together with 'client': the supplied connection is already ` +
      "configured",
  );
}
