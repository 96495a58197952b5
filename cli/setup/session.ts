/**
 * Holds the state of one run of `bq`, and decides which broker and companion the run uses. The
 * _companion_ is the store in which workers keep timers, jobs, pauses and their own status.
 *
 * The broker, the companion and the broker's display label each come from a flag, or else an
 * environment variable, or else `bq.config.ts`. Mixing these sources could pair a staging broker
 * with the production companion. So a companion or label from the environment or the config is
 * skipped if the same source names a broker other than the one in use.
 *
 * @module
 */

import { BabelQueue, type BabelQueueEvent, type BabelQueueOptions, describeEvent } from "@bq/core";
import { hasCompanion } from "@bq/core/operations";
import { combineSignals, type Transport } from "@bq/core/transport";
import { transportOf } from "./brokers.ts";
import { type OpenCompanion, openCompanion } from "./companions.ts";
import { type Config, loadConfig } from "./config.ts";
import { EXIT, UsageError } from "../terminal/exit.ts";
import { nextChunk } from "../files/files.ts";
import type { Io } from "../terminal/io.ts";
import { checkLabel } from "../text/label.ts";
import { Output } from "../terminal/output.ts";
import { isSameBroker } from "./same_broker.ts";
import { secretsOf } from "../text/secrets.ts";

export interface GlobalOptions {
  readonly url?: string;
  readonly companion?: string;
  readonly label?: string;
  readonly config?: string;
  /** The connection timeout, in seconds. */
  readonly timeout: number;
}

/** Kept short, because the CLI has no handlers to wait for and must exit even during an outage. */
const CLOSE_TIMEOUT_MS = 2_000;

/** One run of `bq`. The config and the client are created on first use. */
export class Session {
  readonly io: Io;
  readonly out: Output;
  /**
   * The name under which the CLI was started, for help and hints. A user who starts it as
   * `babelqueue` may have an unrelated program named `bq`.
   */
  readonly name: NonNullable<Io["name"]>;
  /** The parsed global options. `run.ts` replaces this default before a command runs. */
  options: GlobalOptions = { timeout: 8 };
  /** The exit code, unless the command throws. */
  exitCode: number = EXIT.done;
  /**
   * If true, companion outages are printed as warnings. `bq timers run` sets it, because it keeps
   * running during an outage. Other commands report an outage in their result.
   */
  warnsOfCompanionOutage = false;
  /**
   * True if the run has fallen back to the default companion on the broker's server, which the
   * workers may not use. See `guessCompanion`.
   */
  guessesCompanion = false;
  /** True if a configured companion was skipped, because it seems to belong to another broker. */
  skipsCompanion = false;
  /** True if the config states with `companion: false` that the workers have no companion. */
  rulesOutCompanion = false;
  /** True if the command's result depends on the consumer group or subscription. */
  readsAsGroup = false;
  /** The broker's label, such as `production:red`. Set when the client is created. */
  label: string | undefined;
  /** The companion's URL for display, without credentials or query. Set by a flag or variable. */
  companionAddress: string | undefined;
  #mayGuessCompanion = false;
  #hasWarnedOfDeliveryLimit = false;
  /** True if the client has `companion: true`, the default companion on the broker's server. */
  #usesDefaultCompanion = false;
  #companionConnection: OpenCompanion | undefined;
  #config: Promise<Config> | undefined;
  #client: Promise<BabelQueue> | undefined;
  #stdinChunks: AsyncIterator<Uint8Array> | undefined;
  #bufferedInput = "";
  /** Set only while `client()` waits for the connection. Aborting it stops the wait. */
  #connectController: AbortController | undefined;

  constructor(io: Io) {
    this.io = io;
    this.out = new Output(io);
    this.name = io.name ?? "bq";
  }

  /** Loads `bq.config.ts` once. The result is empty if there is no such file. */
  config(): Promise<Config> {
    return this.#config ??= loadConfig(this.io, this.options.config);
  }

  /** Returns the connected client. It gives up at the first failure, because a user is waiting. */
  async client(): Promise<BabelQueue> {
    const bq = await this.unconnectedClient();
    const controller = new AbortController();
    this.#connectController = controller;
    const timer = setTimeout(() => controller.abort(), this.options.timeout * 1_000);
    const { signal, end: removeListeners } = combineSignals([controller.signal, this.io.signal]);
    try {
      await bq.connect({ signal });
    } finally {
      clearTimeout(timer);
      removeListeners();
      this.#connectController = undefined;
    }
    return bq;
  }

  /** Returns the client without connecting, for a command that must work if the broker is down. */
  unconnectedClient(): Promise<BabelQueue> {
    return this.#client ??= this.#createClient();
  }

  /**
   * If no companion is configured, falls back to the default one on the broker's own server. Call
   * it before the client is created. It is not meant for publishing, because the workers may
   * have no companion, and would then never send a delayed message that was stored there.
   */
  guessCompanion(): void {
    this.#mayGuessCompanion = true;
  }

  /**
   * Returns a client that has a companion, or throws. It connects to the broker only if the client
   * uses the default companion there, so that a separate companion works while the broker is down.
   *
   * @param action Completes "Cannot …" in the error, such as `list jobs`.
   */
  async companionClient(action: string): Promise<BabelQueue> {
    this.guessCompanion();
    const bq = await this.unconnectedClient();
    if (hasCompanion(bq)) return this.#usesDefaultCompanion ? await this.client() : bq;
    throw new UsageError(
      `Cannot ${action} on '${bq.transport.name}' without the workers' companion store: ` +
        "pass --companion, set BQ_COMPANION, or set 'options.companion' in bq.config.ts",
    );
  }

  /** Returns an operation's `queues` option: the given queues, or else the config's, if any. */
  async queues(names: readonly string[] = []): Promise<{ readonly queues?: readonly string[] }> {
    const queues = names.length > 0 ? names : (await this.config()).queues;
    return queues === undefined ? {} : { queues };
  }

  /**
   * Returns the config's outbox store, or `false` if the config rules an outbox out.
   *
   * @throws {UsageError} if the store belongs with a broker other than the one in use.
   */
  async outbox(): Promise<Config["outbox"]> {
    const { outbox, url, transport } = await this.config();
    if (!outbox) return outbox;
    const inUse = (await this.unconnectedClient()).transport;
    if (await this.#isBrokerInUse(url ?? transport ?? this.io.env["BQ_URL"], inUse)) return outbox;
    throw new UsageError(
      "Cannot use the config's outbox: it belongs with a different broker URL than the one this " +
        "command uses. Pass --config with this broker's config.",
    );
  }

  /** Returns the config's outbox store. One that belongs with another broker only causes a warning. */
  async outboxForJobs(): Promise<Exclude<Config["outbox"], false>> {
    try {
      return await this.outbox() || undefined;
    } catch (error) {
      if (!(error instanceof UsageError)) throw error;
      this.out.problem("warning", error.message);
      return undefined;
    }
  }

  /** Reads a line from standard input, with its line break. Returns `""` on Ctrl-C or Ctrl-D. */
  async readLine(): Promise<string> {
    const chunks = this.#stdinChunks ??= this.io.stdin[Symbol.asyncIterator]();
    while (!this.#bufferedInput.includes("\n")) {
      const chunk = await nextChunk(chunks, this.io.signal);
      if (chunk === undefined) return "";
      this.#bufferedInput += new TextDecoder().decode(chunk);
    }
    const line = this.#bufferedInput.slice(0, this.#bufferedInput.indexOf("\n") + 1);
    this.#bufferedInput = this.#bufferedInput.slice(line.length);
    return line;
  }

  /** Returns `text`, such as "Nothing was lost.", unless a warning has cast doubt on it. */
  reassurance(text: string): string {
    return this.#hasWarnedOfDeliveryLimit ? "Read the warning above before you go on." : text;
  }

  /** Closes the client and the companion's database, if they were opened. */
  async close(): Promise<void> {
    await this.#client?.then((bq) => bq.close()).catch(() => {});
    if (this.#companionConnection?.close === undefined) return;
    // Closing a pool waits for its pending connections, which may never be established.
    const closed = Promise.resolve().then(this.#companionConnection.close).catch(() => {});
    let timer: ReturnType<typeof setTimeout> | undefined;
    await Promise.race([closed, new Promise((done) => timer = setTimeout(done, CLOSE_TIMEOUT_MS))]);
    clearTimeout(timer);
  }

  async #createClient(): Promise<BabelQueue> {
    const config = await this.config();
    this.label = this.#resolveLabel(config);
    const transport = await this.#resolveTransport(config);
    await this.#warnOfEnvOverrides(config, transport);
    const companion = await this.#resolveCompanion(config, transport);
    this.#usesDefaultCompanion = companion === true;
    this.rulesOutCompanion = companion === false;
    const { companion: _, ...clientOptions } = config.options ?? {};
    return new BabelQueue(transport, {
      ...clientOptions,
      ...(companion !== undefined && { companion }),
      shutdownTimeoutMs: CLOSE_TIMEOUT_MS,
      onEvent: (event) => {
        this.#handleEvent(event);
        // The client handles the rejection of an async listener.
        return config.options?.onEvent?.(event);
      },
    });
  }

  async #resolveTransport({ url: configUrl, transport }: Config): Promise<Transport> {
    const url = this.options.url ?? (this.io.env["BQ_URL"] || configUrl);
    if (url !== undefined) {
      for (const secret of secretsOf(url)) this.out.secrets.add(secret);
      return this.#warnOfDefaultGroup(await transportOf(url));
    }
    if (transport !== undefined) return typeof transport === "function" ? transport() : transport;
    throw new UsageError("Cannot find the broker: pass --url, set BQ_URL, or create bq.config.ts");
  }

  /**
   * Returns true if `candidate`, a broker from the environment or the config, is the broker in use.
   * It also returns true if there is no candidate, or if no flag or variable overrides the config.
   */
  async #isBrokerInUse(
    candidate: string | Config["transport"],
    inUse: Transport,
  ): Promise<boolean> {
    const overridingUrl = this.options.url ?? this.io.env["BQ_URL"];
    if (!candidate || !overridingUrl || candidate === overridingUrl) return true;
    try {
      if (typeof candidate === "string") return isSameBroker(await transportOf(candidate), inUse);
      return isSameBroker(typeof candidate === "function" ? await candidate() : candidate, inUse);
    } catch {
      // A broker that this run does not use may be missing its package or its settings.
      return false;
    }
  }

  /**
   * Warns if an environment variable silently changes the command's target. For example, a `BQ_URL`
   * that is still exported for production takes precedence over the URL in a staging `--config`.
   */
  async #warnOfEnvOverrides(config: Config, transport: Transport): Promise<void> {
    const { BQ_URL, BQ_COMPANION } = this.io.env;
    const { url, companion, config: configFile } = this.options;
    const differsFromConfigBroker = async (): Promise<boolean> =>
      !await this.#isBrokerInUse(config.url ?? config.transport, transport);
    const warn = (text: string): void => this.out.problem("warning", text);
    if (BQ_URL && configFile && !url && await differsFromConfigBroker()) {
      warn(
        `BQ_URL overrides the broker in '${configFile}'. Unset BQ_URL to use the config's broker.`,
      );
    }
    // If `BQ_URL` is set, `BQ_COMPANION` belongs to that broker, which `#resolveCompanion` checks.
    // Otherwise the variable's broker is unknown, so warn if `--url` or `--config` suggests a
    // mismatch. A companion with the same URL as the broker cannot be a mismatch.
    if (BQ_URL || !BQ_COMPANION || companion || BQ_COMPANION === (url ?? config.url)) return;
    const remedy = "If BQ_COMPANION names the right store, pass the same URL with --companion to " +
      "silence this warning. Otherwise, unset BQ_COMPANION.";
    if (await differsFromConfigBroker()) {
      warn(
        "--url overrides the config's broker, but the companion store still comes from " +
          "BQ_COMPANION. If that store belongs to another broker, this command may read or " +
          `change the wrong timers, jobs and pauses. ${remedy}`,
      );
    } else if (configFile && config.options?.companion) {
      warn(`BQ_COMPANION overrides the companion in '${configFile}'. ${remedy}`);
    }
  }

  /**
   * Chooses the label. `BQ_LABEL` describes `BQ_URL`, and the config's label describes the config's
   * broker, so neither is shown for a different URL.
   */
  #resolveLabel(config: Config): string | undefined {
    const envUrl = this.io.env["BQ_URL"];
    const url = this.options.url ?? (envUrl || config.url);
    const configHasBroker = config.url !== undefined || config.transport !== undefined;
    const isConfigBroker = configHasBroker ? url === config.url : this.options.url === undefined;
    const isEnvBroker = !envUrl || url === envUrl;
    const envLabel = this.io.env["BQ_LABEL"];
    const label = this.options.label ??
      ((isEnvBroker && envLabel) || (isConfigBroker ? config.label : undefined));
    // `checkLabel` throws if the label is malformed.
    if (label !== undefined) checkLabel("label", label);
    return label;
  }

  /**
   * Warns if the command's result depends on the consumer group or subscription, but the Kafka or
   * Pulsar URL names none. Returns its argument.
   */
  #warnOfDefaultGroup(transport: Transport): Transport {
    const { noun, own: group, isAssumed: isDefaultGroup } = transport.forTools?.groups ?? {};
    if (isDefaultGroup && this.readsAsGroup) {
      this.out.problem(
        "warning",
        `The URL has no ${noun}, so bq is using the ${noun} '${group}'. Each ${noun} sees ` +
          `different messages, so add ${noun}=NAME to the URL to select your workers' ${noun}.`,
      );
    }
    return transport;
  }

  /**
   * Chooses the client's `companion` option, and records the choice in the session's fields. It
   * takes the first of these that applies:
   *
   * 1. `--companion`.
   * 2. `BQ_COMPANION`, unless `BQ_URL` names a broker other than the one in use.
   * 3. The config's companion, unless the config (or failing that, `BQ_URL`) names another broker.
   *    `companion: true` applies to any broker that can host a companion.
   * 4. The default companion (`true`), if `guessCompanion` was called and the broker can host it.
   */
  async #resolveCompanion(
    config: Config,
    transport: Transport,
  ): Promise<BabelQueueOptions["companion"]> {
    const envUrl = this.io.env["BQ_URL"];
    const envCompanion = this.io.env["BQ_COMPANION"];
    const configCompanion = config.options?.companion;
    const companionUrl = this.options.companion ??
      (envCompanion && await this.#isBrokerInUse(envUrl, transport) ? envCompanion : undefined);
    if (companionUrl !== undefined) {
      for (const secret of secretsOf(companionUrl)) this.out.secrets.add(secret);
      this.#companionConnection = await openCompanion(companionUrl, this.io.cwd);
      this.companionAddress = companionUrl.replace(/\/\/.*@/s, "//").replace(/\?.*/s, "");
      return this.#companionConnection.companion;
    }
    const canHostCompanion = transport.forCompanion?.ownCompanion !== undefined;
    // `companion: true` means "on the broker's own server", so it fits whichever broker is in use.
    if (configCompanion === true && canHostCompanion) return true;
    const configBroker = config.url ?? config.transport ?? envUrl;
    if (configCompanion !== undefined && await this.#isBrokerInUse(configBroker, transport)) {
      return configCompanion;
    }
    if (envCompanion || configCompanion) {
      this.skipsCompanion = true;
      const source = envCompanion ? "BQ_COMPANION" : "The config's companion";
      this.out.problem(
        "warning",
        `${source} was ignored because it belongs with a different broker URL than the one this ` +
          "command uses. Pass --companion to specify this broker's companion store.",
      );
    }
    this.guessesCompanion = this.#mayGuessCompanion && canHostCompanion;
    return this.guessesCompanion || undefined;
  }

  #handleEvent(event: BabelQueueEvent): void {
    const isCompanionDown = event.type === "warning" && event.code === "companionDown";
    if (isCompanionDown && !this.warnsOfCompanionOutage) return;
    this.#hasWarnedOfDeliveryLimit ||= event.type === "warning" && event.code === "deliveryLimit";
    // The client would keep trying to connect, but `client()` gives up at the first failure.
    if (event.type === "disconnected" && this.#connectController) this.#connectController.abort();
    else if (event.level === "warn" || event.level === "error") {
      // `problem` adds its own "warning:" label.
      this.out.problem("warning", describeEvent(event).replace(/^BabelQueue warning: /, ""));
    }
  }
}
