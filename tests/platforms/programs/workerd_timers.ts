/**
 * A module worker for `workerd test`. Two requests share a client with a companion store. The first
 * request finishes while its _timer_ (a stored delayed message) is still being written. The second
 * must still be able to store and cancel its own timer.
 *
 * @module
 */

import { BabelQueue, memory } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import {
  defineCompanion,
  MemoryCompanionStore,
  type ReplacementResult,
  type TimerReplacement,
} from "@bq/core/companion";

const URN = "urn:babel:orders:remind";

class SlowStore extends MemoryCompanionStore {
  /** Called when a write has begun. */
  onWriteStart: () => void = () => {};

  override async replace(
    entries: readonly TimerReplacement[],
  ): Promise<readonly ReplacementResult[]> {
    this.onWriteStart();
    await systemClock.sleep(200);
    return await super.replace(entries);
  }
}

const store = new SlowStore();
/** Created inside a request, because the client generates random numbers. */
let sharedClient: BabelQueue | undefined;

interface Environment {
  readonly self: { fetch(url: string): Promise<Response> };
}

export default {
  async fetch(request: Request): Promise<Response> {
    sharedClient ??= new BabelQueue(memory(), { companion: defineCompanion(store), onEvent() {} });
    const messageId = new URL(request.url).pathname.slice(1);
    const writeStarted = new Promise<void>((resolve) => store.onWriteStart = resolve);
    const options = { messageId, delayMs: 60_000, cancelable: true, timeoutMs: 10_000 };
    const publishing = sharedClient.publish(URN, {}, options);
    if (messageId === "abandoned") return await writeStarted.then(() => new Response("left"));
    return new Response(`${await sharedClient.cancel(await publishing)}`);
  },

  async test(_controller: unknown, { self }: Environment): Promise<void> {
    // The binding calls this module, without a network.
    await (await self.fetch("http://localhost/abandoned")).text();
    const answer = await (await self.fetch("http://localhost/awaited")).text();
    if (answer !== "true") throw new Error(`the second request got '${answer}'`);
  },
};
