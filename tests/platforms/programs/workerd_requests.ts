/**
 * A module worker for `workerd test`. Its requests share a plugin, a cipher and a client. workerd
 * cancels a request's timeouts when the request finishes, which must not affect other requests.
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
/** The test fails if a step is not reached within this time. */
const GIVE_UP_MS = 10_000;

const reachedSteps: Set<string> = new Set();

/** Polls, because workerd cancels a request that only waits for the promise of another. */
async function waitForStep(step: string): Promise<void> {
  for (let waitedMs = 0; !reachedSteps.has(step); waitedMs += 5) {
    if (waitedMs >= GIVE_UP_MS) throw new Error(`never reached: ${step}`);
    await systemClock.sleep(5);
  }
}

class WatchedStore extends InMemoryStore {
  override extend(id: string, token: string, leaseMs: number): boolean {
    if (reachedSteps.has("first claim ended")) reachedSteps.add(`${id} extended`);
    return super.extend(id, token, leaseMs);
  }
}

const plugin = idempotent(new WatchedStore(), { leaseMs: 1_500 });
const cipher = new AesGcmCipher(new Uint8Array(32));
const sharedClient = new BabelQueue(memory(), { onEvent() {} });
// A publish with the header `silent` is never confirmed.
sharedClient.use({
  name: "silent",
  publish: ({ headers }, next) => headers["silent"] ? new Promise(() => {}) : next(),
});

/** Handles one message with a new client and the shared idempotency plugin. */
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
  "/short": () =>
    handle("short", () => {
      reachedSteps.add("short began");
      return waitForStep("long began");
    }),
  "/long": () =>
    handle("long", () => {
      reachedSteps.add("long began");
      return waitForStep("long extended");
    }),
  "/publish": () => sharedClient.publish(URN, {}, { timeoutMs: 500 }),
  async "/silent"() {
    const publishing = sharedClient.publish(URN, {}, {
      headers: { silent: "yes" },
      timeoutMs: 600,
    });
    publishing.catch(() => reachedSteps.add("publish timed out"));
    await waitForStep("publish timed out");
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

    // The long request's claim must still be extended after the short request has finished.
    const short = call("/short");
    await waitForStep("short began");
    await Promise.all([short.then(() => reachedSteps.add("first claim ended")), call("/long")]);

    // A publish must still time out after the request of an earlier publish has finished.
    await call("/publish");
    await call("/silent");

    // On workerd, concurrent idempotency writes must not be batched into one call.
    const add = createBatcher(() => true, () => Promise.reject(new Error("writes shared a call")));
    await Promise.all(["a", "b"].map((key) => add({ key, token: null, ms: null })));
  },
};
