/**
 * Adapts a Redis HTTP service to the connection interface that `publisher.ts` uses.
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
import { readToken, type RedisHttpOptions } from "./options.ts";
import { errorFromResponse, type HttpResponse, post } from "./request.ts";

const REQUEST_TIMEOUT_MS = 30_000;
const MAX_BACK_OFF_MS = 2_000;
const STRICT_UTF8_DECODER: TextDecoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/**
 * Decodes a command argument to a string, because a JSON request cannot carry arbitrary bytes.
 *
 * @throws {TypeError} for invalid UTF-8.
 */
export function decodeArgument(argument: RedisArgument): string {
  return typeof argument === "string" ? argument : STRICT_UTF8_DECODER.decode(argument);
}

/**
 * Sends each publish command as one HTTP request.
 *
 * There is no socket whose state could be watched. Instead, the connection counts as down during a
 * backoff, which starts when a request is throttled or the `credentials` function fails. In both
 * cases no command has run, so the publisher can safely retry.
 */
export class HttpConnection implements PublishConnection {
  readonly #options: RedisHttpOptions;
  readonly #context: TransportContext;
  readonly #closeSignal: AbortSignal;
  #consecutiveBackoffs = 0;
  /** End of the current backoff, by `Clock.elapsed`. */
  #downUntilMs = -Infinity;
  #downReason = "";

  constructor(options: RedisHttpOptions, context: TransportContext, closeSignal: AbortSignal) {
    this.#options = options;
    this.#context = context;
    this.#closeSignal = closeSignal;
  }

  get up(): boolean {
    return this.#context.clock.elapsed() >= this.#downUntilMs;
  }

  unavailableError(): ConnectionError {
    return new UnsentError(`Cannot reach Redis: ${this.#downReason}`);
  }

  async ready(signal: AbortSignal): Promise<void> {
    const { clock } = this.#context;
    await clock.sleep(Math.max(0, this.#downUntilMs - clock.elapsed()), signal);
  }

  /** Sends a publish command, and resolves when Redis has confirmed the write. */
  async store(command: Command): Promise<RedisReply> {
    // Use `EVAL`: the script is short, and an `EVALSHA` cache miss would cost a second request.
    const args = "script" in command
      ? ["EVAL", command.script.source, `${command.keys.length}`, ...command.keys, ...command.args]
      : command.command;
    const body = JSON.stringify(args.map(decodeArgument));
    return await withTimeout(
      REQUEST_TIMEOUT_MS,
      this.#context.clock,
      this.#closeSignal,
      async (signal) => {
        const response = await post(this.#options.url, await this.#getToken(signal), body, signal);
        return this.#readConfirmation(response);
      },
    );
  }

  async #getToken(signal: AbortSignal): Promise<string> {
    const { credentials } = this.#options;
    try {
      return readToken(typeof credentials === "function" ? await credentials(signal) : credentials);
    } catch (error) {
      throw this.#backOff(`'credentials' failed: ${messageOf(error)}`);
    }
  }

  #readConfirmation(response: HttpResponse): number {
    const { status, result, text } = response;
    // Every publish command returns a count, so only a number confirms the write.
    if (status === 200 && typeof result === "number") {
      this.#consecutiveBackoffs = 0;
      return result;
    }
    throw status === 429 ? this.#backOff(text) : errorFromResponse(response);
  }

  /** Starts a backoff unless one is already running, and returns the error to throw. */
  #backOff(reason: string): ConnectionError {
    if (this.up) {
      this.#consecutiveBackoffs++;
      const waitMs = backOffMs(this.#consecutiveBackoffs, this.#context.random(), MAX_BACK_OFF_MS);
      this.#downUntilMs = this.#context.clock.elapsed() + waitMs;
    }
    this.#downReason = reason;
    return this.unavailableError();
  }
}
