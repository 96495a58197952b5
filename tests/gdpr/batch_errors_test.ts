/**
 * Tests that the errors of an encrypted batch are redacted together (`gdpr/redact.ts`, and
 * `cleanerOfAll` in `runtime/api/context.ts`).
 *
 * @module
 * @level quick
 */

import { BabelQueue, memory, type Middleware, type Plugin } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { mapProvider } from "@bq/core/schema";
import assert from "node:assert/strict";
import { redactAll } from "../../gdpr/redact.ts";
import type { MessageContext } from "../../runtime/api/context.ts";
import { URN } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";

/** No two addresses share a fragment, so redacting one never hides another. */
const EMAILS = Array.from("abcdefgh", (letter) => `${letter.repeat(9)}@${letter.repeat(9)}`);

interface Item {
  readonly data: { readonly index: number };
  fail(error: unknown): void;
}

/** Runs one batch with an item for each address, and returns the errors of its `failed` events. */
async function failBatch(
  handler: (items: readonly Item[]) => void,
  inner?: Plugin,
  outer?: Middleware,
): Promise<Error[]> {
  const errors: Error[] = [];
  const bq = new BabelQueue(memory(), {
    onEvent: (event) => void (event.type === "failed" && errors.push(event.error as Error)),
  });
  const schemas = mapProvider({ [URN]: { properties: { email: { "x-gdpr-sensitive": true } } } });
  if (outer) bq.use(outer);
  bq.use(gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32)) }));
  if (inner) bq.use(inner);
  bq.handleBatch<Item["data"]>(URN, handler, {
    maxSize: EMAILS.length,
    maxWaitMs: 30_000,
  });
  await bq.publishMany(EMAILS.map((email, index) => ({ message: URN, data: { index, email } })));
  await bq.consume({ maxMessages: EMAILS.length }).finally(() => bq.close());
  return errors;
}

/** Returns a personal value that counts the searches for it. */
function countingValue(email: string): { value: object; searches: () => number } {
  let searches = 0;
  const value = {
    get email(): string {
      searches++;
      return email;
    },
  };
  return { value, searches: () => searches };
}

test("each item keeps its own error, without another item's address", async () => {
  const errors = await failBatch((items) => {
    for (const { data: { index }, fail } of items) {
      fail(new RangeError(`row ${index} clashes with ${EMAILS.at(index - 1)}`));
    }
  });
  assert.deepEqual(
    errors.map(String).sort(),
    EMAILS.map((_, index) => `RangeError: row ${index} clashes with [redacted]`),
  );
});

test("an error that quotes the batch is not searched again for each item", async () => {
  const thrown = new Error(`cannot insert ${EMAILS.join(", ")}`);
  // Copying an error lists the getters of its prototypes, so the proxy counts the copies.
  let copies = 0;
  const prototype = new Proxy(Object.create(Error.prototype), {
    ownKeys: (target) => (copies++, Reflect.ownKeys(target)),
  });
  const errors = await failBatch(() => {
    throw Object.setPrototypeOf(thrown, prototype);
  });
  const message = `cannot insert ${EMAILS.map(() => "[redacted]").join(", ")}`;
  assert.deepEqual(errors.map((error) => error.message), EMAILS.map(() => message));
  // One copy collects the texts, and one redacts them.
  assert.equal(copies, 2);
});

test("500 errors that share a very large cause need one search", () => {
  const cause = Array.from({ length: 10 }, (_, part) => String(part).repeat(30_000));
  const errors = Array.from({ length: 500 }, (_, row) => ({ text: `${row}: ${EMAILS[0]}`, cause }));
  const { value, searches } = countingValue(EMAILS[0]!);
  const redacted = redactAll(errors, [value], () => true) as typeof errors;
  assert.deepEqual(redacted.map(({ text }) => text), errors.map((_, row) => `${row}: [redacted]`));
  assert.equal(searches(), 1);
});

test("errors that are too large for one search are all kept whole and redacted", () => {
  const fillerOf = (row: number): string => `${row}`.padEnd(30_000, ".");
  const errors = Array.from({ length: 40 }, (_, row) => `${fillerOf(row)} ${EMAILS[0]}`);
  const { value, searches } = countingValue(EMAILS[0]!);
  const redacted = redactAll(errors, [value], () => true);
  assert.deepEqual(redacted, errors.map((_, row) => `${fillerOf(row)} [redacted]`));
  // A search ends after 524,288 characters, which is 18 of these errors.
  assert.equal(searches(), 3);
});

test("a value that a middleware adds to a redacted error's message is redacted too", async () => {
  const annotate: Plugin = {
    name: "annotate",
    handle: (ctx, next) =>
      next().catch((error) => {
        error.message += ` for ${(ctx.data as { email: string }).email}`;
        throw error;
      }),
  };
  const errors = await failBatch((items) => {
    for (const item of items) item.fail(new Error("down"));
  }, annotate);

  assert.deepEqual(errors.map(({ message }) => message), EMAILS.map(() => "down for [redacted]"));

  // All items share a thrown error, so each item's middleware adds its address to the same message.
  const sharedErrors = await failBatch(() => {
    throw new Error("down");
  }, annotate);
  assert.equal(sharedErrors.length, EMAILS.length);
  for (const { message } of sharedErrors) assert.match(message, /^down( for \[redacted\])+$/);
});

test("a redactor without redactAll, as from another copy, still hides the whole batch", async () => {
  const hideRedactAll: Middleware = (ctx, next) => {
    const context = ctx as MessageContext;
    const cleanErrors = context.cleanErrors.bind(context);
    context.cleanErrors = (redact) =>
      cleanErrors(Object.assign(redact.bind(undefined), { values: redact.values }));
    return next();
  };

  const errors = await failBatch(
    (items) => items.forEach(({ fail }) => fail(new Error(EMAILS.join()))),
    undefined,
    hideRedactAll,
  );

  assert.deepEqual(
    errors.map(({ message }) => message),
    EMAILS.map(() => EMAILS.map(() => "[redacted]").join()),
  );
});
