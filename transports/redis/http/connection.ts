/**
 * Sends the commands of a publisher over HTTP.
 *
 * @module
 */

import {
  backOffMs,
  type ConnectionError,
  messageOf,
  type TransportContext,
  withTimeout,
} from "@bq/core/transport";
import type { Command, RedisArgument, RedisReply } from "../client.ts";
import { UnsentError } from "../errors.ts";
import type { PublishConnection } from "../publisher.ts";
import { type RedisHttpOptions, tokenOf } from "./options.ts";
import { failureOf, type HttpAnswer, post } from "./request.ts";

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

/** The HTTP service. It counts as down during the backoff after a request that ran no command. */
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

  unavailableError(): ConnectionError {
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
        const answer = await post(this.#options.url, await this.#token(signal), body, signal);
        return this.#reply(answer);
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

  #reply(answer: HttpAnswer): number {
    const { status, result, text } = answer;
    // Each publish command answers with a count. Any other answer confirms nothing.
    if (status === 200 && typeof result === "number") {
      this.#failures = 0;
      return result;
    }
    throw status === 429 ? this.#backOff(text) : failureOf(answer);
  }

  /** Requests that fail during a backoff share it. */
  #backOff(reason: string): ConnectionError {
    if (this.up) {
      const waitMs = backOffMs(++this.#failures, this.#context.random(), MAX_BACK_OFF_MS);
      this.#downUntilMs = this.#context.clock.elapsed() + waitMs;
    }
    this.#reason = reason;
    return this.unavailableError();
  }
}
