/**
 * The store of a companion that reaches Redis over HTTP.
 *
 * @module
 */

import {
  backOffMs,
  ConnectionError,
  firstOf,
  markFull,
  messageOf,
  PublishUncertainError,
  sleep,
  systemClock,
  systemRandom,
} from "@bq/core/transport";
import type { RedisReply, ScriptCall } from "../client.ts";
import { ScriptStore } from "../companion/store.ts";
import { connectionError, errorKindOf, isTemporaryRefusal, UnsentError } from "../errors.ts";
import { type RedisHttpOptions, tokenOf } from "./options.ts";
import { failureOf, post } from "./request.ts";
import { evalOf, replyOf } from "./script_json.ts";

const MAX_BACK_OFF_MS = 2_000;

/** Its calls share no state, because on workerd they may belong to different requests. */
export class HttpCompanionStore extends ScriptStore {
  readonly isAtEdge = true;
  readonly #options: RedisHttpOptions;

  constructor(options: RedisHttpOptions, keyPrefix: string) {
    super(keyPrefix);
    this.#options = options;
  }

  /** A gateway can choose the database by the token, and a function can choose the token by tenant. */
  get place(): object | undefined {
    return typeof this.#options.credentials === "function" ? undefined : this;
  }

  /** Repeats a request that is known to have run no command, until the signal aborts. */
  protected async run(
    call: ScriptCall,
    signal: AbortSignal,
    stores: boolean = false,
  ): Promise<RedisReply> {
    let obstacle: unknown = "the wait was ended";
    for (let tries = 1; !signal.aborted; tries++) {
      try {
        return await this.#request(call, signal);
      } catch (error) {
        if (stores && mayHaveRun(error)) {
          throw new PublishUncertainError(messageOf(error), { cause: error });
        }
        if (errorKindOf(error) === "full") throw markFull(connectionError("use Redis", error));
        if (!isTemporaryRefusal(error)) throw connectionError("use Redis", error);
        obstacle = error;
      }
      await sleep(systemClock, backOffMs(tries, systemRandom(), MAX_BACK_OFF_MS), signal);
    }
    throw connectionError("use Redis", obstacle);
  }

  async #request(call: ScriptCall, signal: AbortSignal): Promise<RedisReply> {
    const token = await firstOf(this.#token(signal), signal, () => {
      throw new UnsentError("'credentials' has not answered");
    });
    const answer = await post(this.#options.url, token, JSON.stringify(evalOf(call)), signal);
    const { status, result, text } = answer;
    if (status === 429) throw new UnsentError(`the HTTP service throttles requests: ${text}`);
    if (status !== 200 || result === undefined) throw failureOf(answer);
    const reply = replyOf(call, result);
    if (reply !== undefined) return reply;
    throw new ConnectionError("the HTTP service's result is not the reply of Redis in Base64");
  }

  async #token(signal: AbortSignal): Promise<string> {
    const { credentials } = this.#options;
    try {
      return tokenOf(typeof credentials === "function" ? await credentials(signal) : credentials);
    } catch (error) {
      throw new UnsentError(`'credentials' failed: ${messageOf(error)}`);
    }
  }
}

function mayHaveRun(error: unknown): boolean {
  if (error instanceof UnsentError) return false;
  return error instanceof ConnectionError || /^PARTLY /.test(messageOf(error));
}
