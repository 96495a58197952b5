/**
 * Makes deliveries and publishes fail in many ways, so that `canary_test.ts` can search the errors
 * for _marked_ values: the contents of fields that have `x-gdpr-sensitive`.
 *
 * @module
 */

import { BabelQueue, defineMessage, memory, NonRetriableError } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { otel } from "@bq/core/otel";
import assert from "node:assert/strict";
import { text } from "../../fixtures/bytes.ts";
import { eventually } from "../../fixtures/harness.ts";
import {
  Created,
  dump,
  errorAbout,
  schemas,
  type Service,
  Unhandled,
  type User,
  user,
  Validated,
} from "./service.ts";
import { findMarkedValues, MARKED, READABLE } from "./values.ts";

/** The value that the handler throws, by scenario. */
const THROWN: Readonly<Record<string, (data: User) => unknown>> = {
  message: errorAbout,
  cause: (data) => new Error("cannot send", { cause: errorAbout(data) }),
  "object-cause": (data) => new Error("cannot send", { cause: { sent: JSON.stringify(data) } }),
  aggregate: (data) => new AggregateError([errorAbout(data)], "cannot send"),
  property: (data) => Object.assign(new Error("cannot send"), { request: data }),
  form: ({ name, email }) => new Error(`cannot post ${new URLSearchParams({ name, email })}`),
  url: ({ name }) => new Error(`cannot get /users/${encodeURIComponent(name)}`),
  "upper-case": ({ email }) => new Error(`cannot find ${email.toUpperCase()}`),
  final: ({ email }) => new NonRetriableError(`cannot find ${email}`),
};

/** Fails one message in each way, and checks that each became a dead letter for its own reason. */
export async function failDeliveries({ bq }: Service): Promise<void> {
  addFailingMiddlewareAndValidator(bq);
  const expectedReasons: Record<string, RegExp> = {
    "outer-middleware": /cannot mail/,
    "inner-middleware": /refused/,
    "invalid-payload": /InvalidPayloadError/,
  };
  for (const scenario of Object.keys(THROWN)) {
    expectedReasons[scenario] = /cannot (mail|send|post|get|find)/;
  }
  bq.handle(Created, (data, ctx) => {
    // A service may log the envelope, which must keep its ciphertext.
    assert.deepEqual(findMarkedValues(dump(ctx.envelope)), []);
    assert.equal(data.email, MARKED.email);
    if (data.scenario in THROWN) throw THROWN[data.scenario]!(data);
  });

  for (const scenario of Object.keys(expectedReasons)) {
    const messageId = `${READABLE.id}-${scenario}`;
    await bq.publish(Created, user(scenario), {
      messageId,
      headers: { "x-shop": READABLE.header },
    });
  }
  await bq.publish(Validated, user("validator"));
  expectedReasons["validator"] = /Invalid email/;
  await bq.publish(Unhandled, user("no-handler"));
  expectedReasons["no-handler"] = /unknown_urn|UnknownUrn/;
  await bq.publishRaw("users", await encryptedWithOtherKey(user("other-key")));
  expectedReasons["other-key"] = /DecryptError/;

  await eventually(async () => {
    await bq.consume({ waitMs: 0 });
    const deadLetters = await Array.fromAsync(bq.peek("users.dlq", { max: 100 }));
    const envelopes = deadLetters.map(({ body }) => JSON.parse(text(body)));
    for (const [scenario, reason] of Object.entries(expectedReasons)) {
      const envelope = envelopes.find(({ data }) => data.scenario === scenario);
      assert.match(dump({ scenario, failure: envelope?.dead_letter }), reason);
    }
  });
}

function addFailingMiddlewareAndValidator(bq: BabelQueue): void {
  // A tracer inside `gdpr` sees an error before `gdpr` does.
  bq.use(otel({ detail: "all" }));
  bq.use((ctx, next) => {
    const data = ctx.data as User;
    if (data.scenario === "inner-middleware") throw `refused ${JSON.stringify(data)}`;
    return data.scenario === "invalid-payload" ? next({ ...data, age: data.email }) : next();
  });
  const validate = (data: unknown) => ({
    issues: [{ message: `Invalid email: Received "${(data as User).email}"` }],
  });
  const schemaThatQuotesEmail = { "~standard": { version: 1, vendor: "test", validate } } as const;
  bq.handle(defineMessage(Validated.urn, schemaThatQuotesEmail), () => {});
}

async function encryptedWithOtherKey(data: User): Promise<Uint8Array> {
  const writer = new BabelQueue(memory(), { queue: "users" });
  writer.use(gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32).fill(8)) }));
  await writer.publish(Created, data);
  const [message] = await Array.fromAsync(writer.peek());
  await writer.close();
  return message!.body;
}

/** Publishes messages that a schema or a plugin rejects, and records the errors. */
export async function failPublishes({ bq, rejections }: Service): Promise<void> {
  const assertRejectsAndRecord = async (
    publish: Promise<unknown>,
    reason = /InvalidPayloadError/,
  ) => {
    const error = await publish.then(
      () => assert.fail(`the publish should have rejected with ${reason}`),
      (error) => error,
    );
    assert.match(dump(error), reason);
    rejections.push(error);
  };
  const { email } = MARKED;
  await assertRejectsAndRecord(
    bq.publish(Created, { ...user("too-long"), email: `${email} is too long` }),
  );
  for (const wrongType of [{ notes: [{ text: [email] }] }, { age: email }, { notes: email }]) {
    const data = { ...user("wrong-type"), ...wrongType };
    await assertRejectsAndRecord(bq.publish(Created, data as never));
    await assertRejectsAndRecord(bq.publish(Created.urn, data));
    await assertRejectsAndRecord(bq.publishMany([{ message: Created.urn, data }]));
  }
  bq.use({
    name: "quota",
    publish: ({ queue }, next) => queue === "full" ? Promise.reject(new Error("no quota")) : next(),
  });
  await assertRejectsAndRecord(bq.publish(Created, user("quota"), { queue: "full" }), /no quota/);
}
