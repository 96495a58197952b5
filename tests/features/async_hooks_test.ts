/**
 * Tests the callers of `catchRejection` (`core/thrown.ts`). A _hook_ is a callback that the library
 * does not await. If its rejection were unhandled, the test runner would fail this file.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue, DeferError, logEvents, memory } from "@bq/core";
import { bypassExternalEffects, EnvelopeCodec } from "@bq/core/codec";
import { companionAdmin } from "@bq/core/companion";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { idempotent, InMemoryStore, wrap } from "@bq/core/idempotency";
import { findMessages } from "@bq/core/operations";
import { runThreads } from "@bq/core/process";
import { mapProvider, schema, standardSchema } from "@bq/core/schema";
import { receiveMessages } from "@bq/core/webhook";
import { captureConsoleWarnings, DEFAULT_BODY, envelope, URN } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";

interface HookCase {
  readonly name: string;
  /** Makes the library call `hook` at least once. */
  trigger(hook: () => Promise<never>, bq: BabelQueue): unknown;
}

/** The validator warns that it does not check `oneOf`. */
const UNCHECKED_SCHEMA = { type: "object", oneOf: [{ required: ["id"] }] };

function createUnwritableStore(): InMemoryStore {
  const store = new InMemoryStore();
  store.remember = () => Promise.reject(new Error("the store is down"));
  return store;
}

async function deliverTwice(bq: BabelQueue): Promise<void> {
  bq.handle(URN, () => {});
  await bq.publish(URN, {}, { messageId: "same" });
  await bq.publish(URN, {}, { messageId: "same" });
  await bq.consume({ waitMs: 0 });
}

const CASES: readonly HookCase[] = [
  { name: "plugin event", trigger: (event, bq) => deliverTwice(bq.use({ name: "chat", event })) },
  {
    name: "logger",
    trigger(hook) {
      const log = logEvents({ debug: hook, info: hook, warn: hook, error: hook });
      log({ level: "info", type: "connected" });
    },
  },
  {
    name: "onBypass",
    trigger: (onBypass) =>
      bypassExternalEffects({ "bq-replay-bypass": "1" }, () => {}, { onBypass }),
  },
  {
    name: "decode onWarning",
    trigger: (onWarning) =>
      EnvelopeCodec.decode(envelope({ urn: '"urn:babel:other"' }), { onWarning }),
  },
  {
    name: "schema onWarning",
    trigger: (onWarning) => schema(mapProvider({ [URN]: UNCHECKED_SCHEMA }), { onWarning }),
  },
  {
    name: "standardSchema onWarning",
    trigger: (onWarning) => standardSchema(UNCHECKED_SCHEMA, { onWarning }),
  },
  {
    name: "gdpr onWarning",
    async trigger(onWarning, bq) {
      // Other SDKs do not see a mark inside `allOf`.
      const marked = { properties: { email: { "x-gdpr-sensitive": true } } };
      const schemas = mapProvider({ [URN]: { allOf: [marked] } });
      bq.use(gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32).fill(7)), onWarning }));
      await bq.publish(URN, {});
    },
  },
  {
    name: "onDuplicate",
    trigger: (onDuplicate, bq) =>
      deliverTwice(bq.use(idempotent(new InMemoryStore(), { onDuplicate }))),
  },
  {
    name: "onStoreError",
    trigger: (onStoreError, bq) =>
      deliverTwice(bq.use(idempotent(createUnwritableStore(), { onStoreError }))),
  },
  {
    name: "onRememberError",
    trigger: (onRememberError) =>
      wrap(createUnwritableStore(), () => {}, { onRememberError })({ meta: { id: "new" } }),
  },
  {
    name: "onWaited",
    async trigger(onWaited, bq) {
      bq.handle(URN, () => Promise.reject(new DeferError(5_000)));
      await receiveMessages(bq, [{ body: DEFAULT_BODY }], { onWaited });
    },
  },
  {
    name: "findMessages onProgress",
    trigger: async (onProgress, bq) => findMessages(bq, await bq.publish(URN, {}), { onProgress }),
  },
  {
    name: "runTimers onProgress",
    async trigger(hook, bq) {
      const stop = new AbortController();
      const admin = await companionAdmin(bq);
      await admin.runTimers({
        signal: stop.signal,
        onProgress: () => hook().finally(() => stop.abort()),
      });
    },
  },
  {
    name: "runThreads onEvent",
    async trigger(onEvent) {
      const module = new URL("../platforms/programs/thread_worker.ts", import.meta.url);
      await runThreads(module, { threads: 1, onEvent }).stop();
    },
  },
];

for (const { name, trigger } of CASES) {
  test(`if the ${name} hook rejects, the work continues and one warning is logged`, async () => {
    const lines = await captureConsoleWarnings(async () => {
      const bq = new BabelQueue(memory(), { companion: true, deadLetter: true, onEvent() {} });
      try {
        await trigger(() => Promise.reject(new Error("the log service is down")), bq);
      } finally {
        await bq.close();
      }
    });
    assert.deepEqual(lines.map((line) => line.split("\n")[0]), [
      `BabelQueue: the ${name} callback threw Error: the log service is down`,
    ]);
  });
}
