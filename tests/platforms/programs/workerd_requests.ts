/**
 * A module worker for `workerd test`: requests overlap, and share what the module has made. The first one ends early,
 * and its timers with it.
 *
 * @module
 */

import { BabelQueue, EnvelopeCodec, memory } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { AesGcmCipher } from "@bq/core/gdpr";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import { receiveMessages } from "@bq/core/webhook";
import { createBatcher } from "../../../features/idempotency/batches.ts";

const URN = "urn:babel:orders:created";
/** A failing run ends after this time. */
const GIVE_UP_MS = 10_000;

const reached: Set<string> = new Set();

/** Polls, because workerd cancels a request that only waits for the promise of another. */
async function until(step: string): Promise<void> {
  for (let waitedMs = 0; !reached.has(step); waitedMs += 5) {
    if (waitedMs >= GIVE_UP_MS) throw new Error(`never reached: ${step}`);
    await systemClock.sleep(5);
  }
}

class WatchedStore extends InMemoryStore {
  override extend(id: string, token: string, leaseMs: number): boolean {
    if (reached.has("first claim ended")) reached.add(`${id} extended`);
    return super.extend(id, token, leaseMs);
  }
}

const plugin = idempotent(new WatchedStore(), { leaseMs: 1_500 });
const cipher = new AesGcmCipher(new Uint8Array(32));
const shared = new BabelQueue(memory(), { onEvent() {} });
shared.use({
  name: "silent",
  publish: ({ headers }, next) => headers["silent"] ? new Promise(() => {}) : next(),
});

/** Handles one message with a client of the request and the plugin of the module. */
async function handle(messageId: string, work: () => Promise<void>): Promise<void> {
  const bq = new BabelQueue(memory(), { onEvent() {} }).use(plugin);
  bq.handle(URN, async () => {
    await cipher.decrypt(await cipher.encrypt(new Uint8Array(1)));
    await work();
  });
  const envelope = EnvelopeCodec.make(URN, {}, { queue: "default" });
  const body = EnvelopeCodec.encode({ ...envelope, meta: { ...envelope.meta, id: messageId } });
  const [result] = await receiveMessages(bq, [{ body }]);
  await bq.close();
  if (result?.status !== "done") throw new Error(`'${messageId}' never saw its step`);
}

const REQUESTS: Readonly<Record<string, () => Promise<unknown>>> = {
  "/short": () => handle("short", () => (reached.add("short began"), until("long began"))),
  "/long": () => handle("long", () => (reached.add("long began"), until("long extended"))),
  "/publish": () => shared.publish(URN, {}, { timeoutMs: 500 }),
  async "/silent"() {
    const publishing = shared.publish(URN, {}, { headers: { silent: "yes" }, timeoutMs: 600 });
    publishing.catch(() => reached.add("publish timed out"));
    await until("publish timed out");
  },
};

interface Environment {
  readonly self: { fetch(url: string): Promise<Response> };
}

export default {
  async fetch(request: Request): Promise<Response> {
    await REQUESTS[new URL(request.url).pathname]!();
    return new Response("ok");
  },

  async test(_controller: unknown, { self }: Environment): Promise<void> {
    // The binding calls this module, without a network.
    const call = async (path: string): Promise<string> =>
      await (await self.fetch(`http://localhost${path}`)).text();

    const short = call("/short");
    await until("short began");
    await Promise.all([short.then(() => reached.add("first claim ended")), call("/long")]);

    await call("/publish");
    await call("/silent");

    const add = createBatcher(() => true, () => Promise.reject(new Error("writes shared a call")));
    await Promise.all(["a", "b"].map((key) => add({ key, token: null, ms: null })));
  },
};
