/**
 * Tests the warning about a handler that returns an RxJS Observable (`nestjs/observables.ts`).
 *
 * @module
 * @level short
 * @portable short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { Injectable, Scope } from "@nestjs/common";
import { BehaviorSubject, defer, EMPTY, lastValueFrom, of, Subject, take } from "rxjs";
import { URN } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";
import { handling, queueModule, startApp } from "./fixture.ts";

const MAIL = "urn:babel:mail:send";

/** Handles two messages each with `Orders.run` and `Mail.run`, which both return `result()`. */
async function handleWith(result: () => unknown, scope = Scope.DEFAULT) {
  class Orders {
    run(): unknown {
      return result();
    }
  }
  class Mail {
    run(): unknown {
      return result();
    }
  }
  const providers = [handling(URN, Orders), handling(MAIL, Mail)];
  for (const provider of providers) Injectable({ scope })(provider);
  const warnings: string[] = [];
  const logger = { log() {}, error() {}, warn: (text: string) => void warnings.push(text) };
  const app = await startApp({ imports: [queueModule()], providers }, logger);
  const bq = app.get(BabelQueue);
  for (const urn of [URN, URN, MAIL, MAIL]) await bq.publish(urn, {});
  const { handled } = await bq.consume({ concurrency: 1, waitMs: 0 }).finally(() => app.close());
  return { handled, warnings };
}

for (
  const { what, result, scope } of [
    { what: "an Observable", result: () => of(1) },
    { what: "a promise of an Observable", result: () => Promise.resolve(of(1)) },
    { what: "a piped Subject", result: () => new Subject().pipe(take(1)) },
    { what: "an Observable in request scope", result: () => of(1), scope: Scope.REQUEST },
  ]
) {
  test(`each handler that returns ${what} gets one warning that names lastValueFrom`, async () => {
    const { handled, warnings } = await handleWith(result, scope);

    assert.equal(handled, 4);
    assert.equal(warnings.length, 2);
    assert.match(warnings[0]!, /^Orders\.run returned an Observable.*lastValueFrom/);
    assert.match(warnings[1]!, /^Mail\.run returned an Observable.*lastValueFrom/);
  });
}

for (
  const { what, result } of [
    { what: "lastValueFrom()", result: () => lastValueFrom(of(1)) },
    { what: "a Subject", result: () => new Subject() },
    { what: "a BehaviorSubject", result: () => new BehaviorSubject(0) },
    { what: "another object with subscribe()", result: () => ({ subscribe() {} }) },
    { what: "null", result: () => null },
  ]
) {
  test(`a handler that returns ${what} gets no warning`, async () => {
    assert.deepEqual(await handleWith(result), { handled: 4, warnings: [] });
  });
}

test("a returned Observable is not subscribed to", async () => {
  let subscriptions = 0;
  const { handled } = await handleWith(() => defer(() => (subscriptions++, EMPTY)));

  assert.deepEqual({ handled, subscriptions }, { handled: 4, subscriptions: 0 });
});
