/**
 * What the commands of one run share: the config, the client, the output and the exit code.
 *
 * @module
 */

import { BabelQueue, type BabelQueueEvent, type BabelQueueOptions, describeEvent } from "@bq/core";
import { hasCompanion } from "@bq/core/operations";
import { firstOf, type Transport } from "@bq/core/transport";
import { transportOf } from "./brokers.ts";
import { companionOf, type OpenCompanion } from "./companions.ts";
import { type Config, loadConfig } from "./config.ts";
import { EXIT, UsageError } from "../terminal/exit.ts";
import { nextChunk } from "../files/files.ts";
import type { Io } from "../terminal/io.ts";
import { labelForm } from "../text/label.ts";
import { Output } from "../terminal/output.ts";
import { isSameBroker } from "./same_broker.ts";
import { secretsOf } from "../text/secrets.ts";

/** The options that every command has. */
export interface GlobalOptions {
  readonly url?: string;
  readonly companion?: string;
  readonly label?: string;
  readonly config?: string;
  /** In seconds. */
  readonly timeout: number;
}

/** Closing has no handler to wait for, and a dead broker must not delay the exit. */
const CLOSE_TIMEOUT_MS = 2_000;

/** One run of `bq`. Config and client are made when a command first asks for them. */
export class Session {
  readonly io: Io;
  readonly out: Output;
  /** The name that starts this command, for help and hints. Under `babelqueue`, `bq` may be another program. */
  readonly name: NonNullable<Io["name"]>;
  /** Set before a command runs. */
  options: GlobalOptions = { timeout: 8 };
  /** The exit code, unless the command throws. */
  exitCode: number = EXIT.done;
  /** True for a command that runs on while the companion is down. The others report that in their result. */
  warnsOfCompanion = false;
  /** True when nobody has named a companion, and the broker's own server stands in. */
  guessesCompanion = false;
  /** True when the companion of the config or the environment seems to belong to another broker. */
  skipsCompanion = false;
  /** True for a command whose answer depends on the group or the subscription. */
  readsAsGroup = false;
  /** The label of the broker, once there is a client. */
  label: string | undefined;
  /** The address of a companion that a URL has named, without its login and its query. */
  companionPlace: string | undefined;
  #mayGuess = false;
  #usesOwnServer = false;
  #opened: OpenCompanion | undefined;
  #config: Promise<Config> | undefined;
  #client: Promise<BabelQueue> | undefined;
  #typed: AsyncIterator<Uint8Array> | undefined;
  #unread = "";
  /** Ends the wait for the first connection. */
  #connecting: AbortController | undefined;

  constructor(io: Io) {
    this.io = io;
    this.out = new Output(io);
    this.name = io.name ?? "bq";
  }

  /** The content of `bq.config.ts`; empty without one. */
  config(): Promise<Config> {
    return this.#config ??= loadConfig(this.io, this.options.config);
  }

  /** The client, connected. One refusal is enough to give up: a person waits. */
  async client(): Promise<BabelQueue> {
    const bq = await this.unconnectedClient();
    const connecting = this.#connecting = new AbortController();
    const timer = setTimeout(() => connecting.abort(), this.options.timeout * 1_000);
    const { signal, end } = firstOf([connecting.signal, this.io.signal]);
    try {
      await bq.connect({ signal });
    } finally {
      clearTimeout(timer);
      end();
      this.#connecting = undefined;
    }
    return bq;
  }

  /** The client, for a command that also reports on a broker that refuses it. */
  unconnectedClient(): Promise<BabelQueue> {
    return this.#client ??= this.#makeClient();
  }

  /**
   * Lets the broker's own server stand in for a companion that nobody has named. It is not for a command that
   * publishes: the workers may have no companion, and would never release its timer.
   */
  guessCompanion(): void {
    this.#mayGuess = true;
  }

  /** The client, for a command that needs the companion. A companion elsewhere works while the broker is down. */
  async companionClient(doing: string): Promise<BabelQueue> {
    this.guessCompanion();
    const bq = await this.unconnectedClient();
    if (hasCompanion(bq)) return this.#usesOwnServer ? await this.client() : bq;
    throw new UsageError(
      `Cannot ${doing} on '${bq.transport.name}' without the companion of the workers: pass --companion, ` +
        "set BQ_COMPANION, or give 'options.companion' in bq.config.ts",
    );
  }

  /** The queues that were named, or those of the config, as an option of an operation. */
  async queues(named: readonly string[] = []): Promise<{ readonly queues?: readonly string[] }> {
    const queues = named.length > 0 ? named : (await this.config()).queues;
    return queues === undefined ? {} : { queues };
  }

  /** The next line that is typed, with its line break; nothing after Ctrl-C or Ctrl-D. */
  async answer(): Promise<string> {
    const typed = this.#typed ??= this.io.stdin[Symbol.asyncIterator]();
    while (!this.#unread.includes("\n")) {
      const chunk = await nextChunk(typed, this.io.signal);
      if (chunk === undefined) return "";
      this.#unread += new TextDecoder().decode(chunk);
    }
    const line = this.#unread.slice(0, this.#unread.indexOf("\n") + 1);
    this.#unread = this.#unread.slice(line.length);
    return line;
  }

  /** Closes the client, if one was made. */
  async close(): Promise<void> {
    await this.#client?.then((bq) => bq.close()).catch(() => {});
    if (this.#opened?.close === undefined) return;
    // A pool waits for a connection that never comes about.
    const closed = Promise.resolve().then(this.#opened.close).catch(() => {});
    let timer: ReturnType<typeof setTimeout> | undefined;
    await Promise.race([closed, new Promise((end) => timer = setTimeout(end, CLOSE_TIMEOUT_MS))]);
    clearTimeout(timer);
  }

  async #makeClient(): Promise<BabelQueue> {
    const config = await this.config();
    this.label = this.#label(config);
    const transport = await this.#transport(config);
    await this.#warnOfVariables(config, transport);
    const companion = await this.#companion(config, transport);
    this.#usesOwnServer = companion === true;
    const { companion: _, ...options } = config.options ?? {};
    return new BabelQueue(transport, {
      ...options,
      ...(companion !== undefined && { companion }),
      shutdownTimeoutMs: CLOSE_TIMEOUT_MS,
      onEvent: (event) => {
        this.#report(event);
        config.options?.onEvent?.(event);
      },
    });
  }

  async #transport({ url: configured, transport }: Config): Promise<Transport> {
    const url = this.options.url ?? (this.io.env["BQ_URL"] || configured);
    if (url !== undefined) {
      for (const secret of secretsOf(url)) this.out.secrets.add(secret);
      return this.#warnOfDefaultGroup(await transportOf(url));
    }
    if (transport !== undefined) return typeof transport === "function" ? transport() : transport;
    throw new UsageError("Cannot find the broker: pass --url, set BQ_URL, or write bq.config.ts");
  }

  /** Returns true when a URL or a transport, as the environment or the config gives it, leads to the broker in use. */
  async #isInUse(named: string | Config["transport"], used: Transport): Promise<boolean> {
    const url = this.options.url ?? this.io.env["BQ_URL"];
    if (!named || !url || named === url) return true;
    try {
      if (typeof named === "string") return isSameBroker(await transportOf(named), used);
      return isSameBroker(typeof named === "function" ? await named() : named, used);
    } catch {
      // A broker that this run does not use may lack its package or its settings.
      return false;
    }
  }

  /** A variable that is still exported for production can redirect a command that names staging. */
  async #warnOfVariables(config: Config, transport: Transport): Promise<void> {
    const { BQ_URL, BQ_COMPANION } = this.io.env;
    const { url, companion, config: file } = this.options;
    const usesOtherBroker = async (): Promise<boolean> =>
      !await this.#isInUse(config.url ?? config.transport, transport);
    const warn = (text: string): void => this.out.problem("warning", text);
    if (BQ_URL && file && !url && await usesOtherBroker()) {
      warn(`BQ_URL overrules the broker of '${file}'. Unset BQ_URL to use the config's.`);
    }
    // Without BQ_URL, nothing says which broker BQ_COMPANION belongs to.
    if (BQ_URL || !BQ_COMPANION || companion || BQ_COMPANION === (url ?? config.url)) return;
    const cure = "Unset it, or confirm it with --companion.";
    if (await usesOtherBroker()) {
      warn(`BQ_COMPANION is used, although --url names another broker than the config. ${cure}`);
    } else if (file && config.options?.companion) {
      warn(`BQ_COMPANION overrules the companion of '${file}'. ${cure}`);
    }
  }

  /** A label belongs to the URL beside it, so that another URL never runs with it. */
  #label(config: Config): string | undefined {
    const ofEnv = this.io.env["BQ_URL"];
    const url = this.options.url ?? (ofEnv || config.url);
    const hasOwnBroker = config.url !== undefined || config.transport !== undefined;
    const fitsConfig = hasOwnBroker ? url === config.url : this.options.url === undefined;
    const fitsEnv = !ofEnv || url === ofEnv;
    const label = this.io.env["BQ_LABEL"];
    const given = this.options.label ??
      ((fitsEnv && label) || (fitsConfig ? config.label : undefined));
    if (given !== undefined) labelForm("label", given);
    return given;
  }

  #warnOfDefaultGroup(transport: Transport): Transport {
    const { noun, own, isAssumed } = transport.forTools?.groups ?? {};
    if (isAssumed && this.readsAsGroup) {
      this.out.problem(
        "warning",
        `The URL has no ${noun}, so bq reads as '${own}'. Each ${noun} sees different messages: ` +
          `add ${noun}=NAME with the one that your workers use.`,
      );
    }
    return transport;
  }

  /** A companion belongs to the broker beside it. That of a config without a broker belongs to `BQ_URL`. */
  async #companion(
    config: Config,
    transport: Transport,
  ): Promise<BabelQueueOptions["companion"]> {
    const urlOfEnv = this.io.env["BQ_URL"];
    const [ofEnv, configured] = [this.io.env["BQ_COMPANION"], config.options?.companion];
    const url = this.options.companion ??
      (ofEnv && await this.#isInUse(urlOfEnv, transport) ? ofEnv : undefined);
    if (url !== undefined) {
      for (const secret of secretsOf(url)) this.out.secrets.add(secret);
      this.#opened = await companionOf(url, this.io.cwd);
      this.companionPlace = url.replace(/\/\/.*@/s, "//").replace(/\?.*/s, "");
      return this.#opened.companion;
    }
    const hasOwn = transport.forCompanion?.ownCompanion !== undefined;
    // `true` names no store: it means the server of whichever broker is used.
    if (configured === true && hasOwn) return true;
    const ofConfig = config.url ?? config.transport ?? urlOfEnv;
    if (configured !== undefined && await this.#isInUse(ofConfig, transport)) return configured;
    if (ofEnv || configured) {
      this.skipsCompanion = true;
      const which = ofEnv ? "BQ_COMPANION" : "The config's companion";
      this.out.problem(
        "warning",
        `${which} belongs to another URL, and is not used. Pass --companion to set one for this broker.`,
      );
    }
    this.guessesCompanion = this.#mayGuess && hasOwn;
    return this.guessesCompanion || undefined;
  }

  #report(event: BabelQueueEvent): void {
    const isCompanionDown = event.type === "warning" && event.code === "companionDown";
    if (isCompanionDown && !this.warnsOfCompanion) return;
    if (event.type === "disconnected" && this.#connecting) this.#connecting.abort();
    else if (event.level === "warn" || event.level === "error") {
      this.out.problem("warning", describeEvent(event));
    }
  }
}
