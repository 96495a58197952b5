/**
 * The companion store that reaches Redis over HTTP. `ScriptStore` turns each operation into a Lua
 * script call, and this subclass sends the call as a request.
 *
 * @module
 */

import {
  backOffMs,
  ConnectionError,
  markFull,
  messageOf,
  PublishUncertainError,
  raceAbort,
  sleep,
  systemClock,
  systemRandom,
} from "@bq/core/transport";
import type { RedisReply, ScriptCall } from "../client.ts";
import { type CallKind, ScriptStore } from "../companion/store.ts";
import { connectionError, errorKindOf, isTemporaryRefusal, UnsentError } from "../errors.ts";
import { readToken, type RedisHttpOptions } from "./options.ts";
import { errorFromResponse, post } from "./request.ts";
import { parseReply, toEvalCommand } from "./script_json.ts";

const MAX_BACK_OFF_MS = 2_000;

/** Calls share no state, because on workerd they may belong to different incoming requests. */
export class HttpCompanionStore extends ScriptStore {
  /** Edge functions are short-lived, so a client without workers skips periodic maintenance. */
  readonly isAtEdge = true;
  readonly #options: RedisHttpOptions;

  constructor(options: RedisHttpOptions, keyPrefix: string) {
    super(keyPrefix);
    this.#options = options;
  }

  /**
   * Identifies the server, so that calls to the same one can be batched. It is undefined with a
   * `credentials` function, whose token may vary by tenant and select another database.
   */
  get place(): object | undefined {
    return typeof this.#options.credentials === "function" ? undefined : this;
  }

  /**
   * Runs a script. If a temporary failure such as throttling kept the script from running, this
   * retries until the signal aborts.
   *
   * @throws {PublishUncertainError} if a `confirmed` or `counting` call failed, but may have been
   *   applied.
   */
  protected async run(
    call: ScriptCall,
    signal: AbortSignal,
    kind: CallKind = "ordinary",
  ): Promise<RedisReply> {
    let lastFailure: unknown = "the call timed out or was aborted";
    for (let attempt = 1; !signal.aborted; attempt++) {
      try {
        return await this.#sendOnce(call, signal);
      } catch (error) {
        if (kind !== "ordinary" && mayHaveRun(error)) {
          throw new PublishUncertainError(messageOf(error), { cause: error });
        }
        if (errorKindOf(error) === "full") throw markFull(connectionError("use Redis", error));
        if (!isTemporaryRefusal(error)) throw connectionError("use Redis", error);
        lastFailure = error;
      }
      await sleep(systemClock, backOffMs(attempt, systemRandom(), MAX_BACK_OFF_MS), signal);
    }
    throw connectionError("use Redis", lastFailure);
  }

  async #sendOnce(call: ScriptCall, signal: AbortSignal): Promise<RedisReply> {
    const token = await raceAbort(this.#getToken(signal), signal, () => {
      throw new UnsentError("the 'credentials' function did not return in time");
    });
    const response = await post(
      this.#options.url,
      token,
      JSON.stringify(toEvalCommand(call)),
      signal,
    );
    const { status, result, text } = response;
    if (status === 429) throw new UnsentError(`the HTTP service is throttling requests: ${text}`);
    if (status !== 200 || result === undefined) throw errorFromResponse(response);
    const reply = parseReply(call, result);
    if (reply !== undefined) return reply;
    throw new ConnectionError("the HTTP service did not return a valid Base64-encoded Redis reply");
  }

  async #getToken(signal: AbortSignal): Promise<string> {
    const { credentials } = this.#options;
    try {
      return readToken(typeof credentials === "function" ? await credentials(signal) : credentials);
    } catch (error) {
      throw new UnsentError(`'credentials' failed: ${messageOf(error)}`);
    }
  }
}

function mayHaveRun(error: unknown): boolean {
  if (error instanceof UnsentError) return false;
  // `put.lua` starts its error with `PARTLY` if it failed after it had begun to write.
  return error instanceof ConnectionError || /^PARTLY /.test(messageOf(error));
}
