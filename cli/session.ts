/**
 * What the commands of one run share: the config, the client, the output and the exit code.
 *
 * @module
 */

import { BabelQueue, type BabelQueueEvent, describeEvent } from "@bq/core";
import { firstOf, type Transport } from "@bq/core/transport";
import { transportOf } from "./brokers.ts";
import { type Config, loadConfig } from "./config.ts";
import { EXIT, UsageError } from "./exit.ts";
import { nextChunk } from "./files.ts";
import type { Io } from "./io.ts";
import { Output } from "./output.ts";
import { secretsOf } from "./secrets.ts";

/** The options that every command has. */
export interface GlobalOptions {
  readonly url?: string;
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
  /** Set before a command runs. */
  options: GlobalOptions = { timeout: 8 };
  /** The exit code, unless the command throws. */
  exitCode: number = EXIT.done;
  #config: Promise<Config> | undefined;
  #client: Promise<BabelQueue> | undefined;
  #typed: AsyncIterator<Uint8Array> | undefined;
  #unread = "";
  /** Ends the wait for the first connection. */
  #connecting: AbortController | undefined;

  constructor(io: Io) {
    this.io = io;
    this.out = new Output(io);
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
  }

  async #makeClient(): Promise<BabelQueue> {
    const config = await this.config();
    return new BabelQueue(await this.#transport(config), {
      ...config.options,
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
      return await transportOf(url);
    }
    if (transport !== undefined) return typeof transport === "function" ? transport() : transport;
    throw new UsageError("Cannot find the broker: pass --url, set BQ_URL, or write bq.config.ts");
  }

  #report(event: BabelQueueEvent): void {
    if (event.type === "disconnected" && this.#connecting) this.#connecting.abort();
    else if (event.level === "warn" || event.level === "error") {
      this.out.problem("warning", describeEvent(event));
    }
  }
}
