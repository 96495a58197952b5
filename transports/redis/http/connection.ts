/**
 * Sends Redis commands over HTTP: a POST of a JSON array, answered by `{ result }` or `{ error }`.
 *
 * @module
 */

import {
  backOffMs,
  ConnectionError,
  messageOf,
  type TransportContext,
  withTimeout,
} from "@bq/core/transport";
import type { Command, RedisArgument, RedisReply } from "../client.ts";
import { UnsentError } from "../errors.ts";
import type { PublishConnection } from "../publisher.ts";
import { type RedisHttpOptions, tokenOf } from "./options.ts";

const REQUEST_TIMEOUT_MS = 30_000;
const MAX_BACK_OFF_MS = 2_000;
const utf8: TextDecoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/**
 * Converts an argument for JSON, which cannot carry other bytes than UTF-8.
 *
 * @throws {TypeError} for invalid UTF-8.
 */
export function argumentText(argument: RedisArgument): string {
  return typeof argument === "string" ? argument : utf8.decode(argument);
}

/** The HTTP service. It counts as down during the back-off after a request that ran no command. */
export class HttpConnection implements PublishConnection {
  readonly #options: RedisHttpOptions;
  readonly #context: TransportContext;
  readonly #closing: AbortSignal;
  #failures = 0;
  #downUntilMs = -Infinity;
  #reason = "";

  constructor(options: RedisHttpOptions, context: TransportContext, closing: AbortSignal) {
    this.#options = options;
    this.#context = context;
    this.#closing = closing;
  }

  get up(): boolean {
    return this.#context.clock.elapsed() >= this.#downUntilMs;
  }

  unsent(): ConnectionError {
    return new UnsentError(`Cannot reach Redis: ${this.#reason}`);
  }

  async ready(signal: AbortSignal): Promise<void> {
    const { clock } = this.#context;
    await clock.sleep(Math.max(0, this.#downUntilMs - clock.elapsed()), signal);
  }

  async store(command: Command): Promise<RedisReply> {
    // EVAL, because the script is short and a miss of EVALSHA costs a second request.
    const args = "script" in command
      ? ["EVAL", command.script.source, `${command.keys.length}`, ...command.keys, ...command.args]
      : command.command;
    const body = JSON.stringify(args.map(argumentText));
    return await withTimeout(
      REQUEST_TIMEOUT_MS,
      this.#context.clock,
      this.#closing,
      async (signal) => {
        const headers = {
          "authorization": `Bearer ${await this.#token(signal)}`,
          "content-type": "application/json",
          "upstash-encoding": "base64",
        };
        const request = { method: "POST", headers, body, redirect: "manual", signal } as const;
        const response = await fetch(this.#options.url, request).catch((cause) => {
          throw new ConnectionError(`no answer: ${messageOf(cause)}`, { cause });
        });
        return this.#reply(response.status, Object(await response.json().catch(() => {})));
      },
    );
  }

  async #token(signal: AbortSignal): Promise<string> {
    const { credentials } = this.#options;
    try {
      return tokenOf(typeof credentials === "function" ? await credentials(signal) : credentials);
    } catch (error) {
      throw this.#backOff(`'credentials' failed: ${messageOf(error)}`);
    }
  }

  #reply(status: number, { result, error }: { result?: unknown; error?: unknown }): number {
    // Each publish command answers with a count. Any other answer confirms nothing.
    if (status === 200 && typeof result === "number") {
      this.#failures = 0;
      return result;
    }
    const text = typeof error === "string" ? error : `HTTP status ${status}`;
    if (status === 429) throw this.#backOff(text);
    // A gateway can fail after Redis has run the command.
    if (status >= 500 || (status < 300 && error === undefined)) {
      throw new ConnectionError(`no reply from Redis: ${text}`);
    }
    const denied = status === 401 || status === 403;
    const reply = denied
      ? `DENIED by HTTP status ${status}: check the token in 'credentials'`
      : text;
    throw Object.assign(new Error(reply), { name: "ReplyError" });
  }

  /** Requests that fail during a back-off share it. */
  #backOff(reason: string): ConnectionError {
    if (this.up) {
      const waitMs = backOffMs(++this.#failures, this.#context.random(), MAX_BACK_OFF_MS);
      this.#downUntilMs = this.#context.clock.elapsed() + waitMs;
    }
    this.#reason = reason;
    return this.unsent();
  }
}
