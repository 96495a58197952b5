/**
 * A stand-in for the `@db/redis` client, which talks to a real server. The real module is only on
 * JSR, and the tests install nothing from there.
 *
 * @module
 */

import { systemClock } from "@bq/core/codec";
import { isServerReply } from "../../../transports/redis/errors.ts";
import { type Answer, RespClient } from "../../fixtures/brokers/mod.ts";
import { bytes, text } from "../../fixtures/bytes.ts";

type Value = string | number | Uint8Array;

/**
 * Like `@db/redis`, this client runs one command at a time, returns text unless asked for bytes,
 * and keeps the minus sign of an error reply. If the connection fails during a command, it
 * reconnects and resends the command up to `maxRetryCount` times, even if the server refuses it.
 */
export class DenoRedisShape {
  isClosed = false;
  readonly #port: number;
  readonly #maxRetryCount: number;
  #closedByUser = false;
  #connection: RespClient | undefined;
  #lastCommand: Promise<unknown> = Promise.resolve();

  constructor(port: number, maxRetryCount: number = 10) {
    this.#port = port;
    this.#maxRetryCount = maxRetryCount;
  }

  sendCommand(
    command: string,
    args: Value[] = [],
    options?: { returnUint8Arrays?: boolean },
  ): Promise<unknown> {
    const reply = this.#lastCommand.then(() => this.#run([command, ...args]));
    this.#lastCommand = reply.catch(() => {});
    return reply.then((answer) => convertReply(answer, options?.returnUint8Arrays === true));
  }

  async close(): Promise<void> {
    this.isClosed = this.#closedByUser = true;
    await this.#connection?.close();
  }

  async connect(): Promise<void> {
    this.#connection = await RespClient.connect(this.#port);
    this.isClosed = this.#closedByUser = false;
  }

  async #run(command: Value[]): Promise<Answer> {
    if (this.isClosed) throw new Error("Bad resource ID");
    try {
      this.#connection ??= await RespClient.connect(this.#port);
      return await this.#connection.call(...command);
    } catch (error) {
      if (isServerReply(error)) throw new Error(`-${(error as Error).message}`);
    }
    for (let retries = 0; !this.#closedByUser && retries < this.#maxRetryCount; retries++) {
      this.isClosed = true;
      await this.#connection?.close();
      try {
        this.#connection = await RespClient.connect(this.#port);
        this.isClosed = false;
        return await this.#connection.call(...command);
      } catch {
        // The real module's backoff. An error reply counts as a failed try too.
        await systemClock.sleep(50);
      }
    }
    // The real module's EOFError has no text.
    throw new Error();
  }
}

function convertReply(answer: Answer, asBytes: boolean): unknown {
  if (Array.isArray(answer)) return answer.map((element) => convertReply(element, asBytes));
  if (typeof answer === "string") return asBytes ? bytes(answer) : answer;
  if (answer instanceof Uint8Array) return asBytes ? new Uint8Array(answer) : text(answer);
  return answer;
}
