/**
 * A module worker for `workerd test`: requests share a client with a companion, and the first one ends while its
 * timer is still being stored.
 *
 * @module
 */

import { BabelQueue, memory } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { defineCompanion, MemoryCompanionStore, type StoredTimer } from "@bq/core/companion";

const URN = "urn:babel:orders:remind";

class SlowStore extends MemoryCompanionStore {
  /** Called when a write has begun. */
  began: () => void = () => {};

  override async put(timers: readonly StoredTimer[]): Promise<void> {
    this.began();
    await systemClock.sleep(200);
    await super.put(timers);
  }
}

const store = new SlowStore();
/** It is made in a request, because it draws random numbers. */
let shared: BabelQueue | undefined;

interface Environment {
  readonly self: { fetch(url: string): Promise<Response> };
}

export default {
  async fetch(request: Request): Promise<Response> {
    shared ??= new BabelQueue(memory(), { companion: defineCompanion(store), onEvent() {} });
    const messageId = new URL(request.url).pathname.slice(1);
    const began = new Promise<void>((resolve) => store.began = resolve);
    const options = { messageId, delayMs: 60_000, cancelable: true, timeoutMs: 10_000 };
    const publishing = shared.publish(URN, {}, options);
    if (messageId === "abandoned") return await began.then(() => new Response("left"));
    return new Response(`${await shared.cancel(await publishing)}`);
  },

  async test(_controller: unknown, { self }: Environment): Promise<void> {
    // The binding calls this module, without a network.
    await (await self.fetch("http://localhost/abandoned")).text();
    const answer = await (await self.fetch("http://localhost/awaited")).text();
    if (answer !== "true") throw new Error(`the second request got '${answer}'`);
  },
};
