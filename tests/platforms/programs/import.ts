/**
 * Only imports each entry point of `@bq/core`, which must not start a timer, open a handle or add a
 * signal listener. `exit_test.ts` runs this program.
 *
 * @module
 */

import process from "node:process";
import "@bq/core";
import "@bq/core/codec";
import "@bq/core/companion";
import "@bq/core/edge";
import "@bq/core/gdpr";
import "@bq/core/idempotency";
import "@bq/core/jobs";
import "@bq/core/operations";
import "@bq/core/otel";
import "@bq/core/outbox";
import "@bq/core/process";
import "@bq/core/rate-limit";
import "@bq/core/redrive";
import "@bq/core/schema";
import "@bq/core/sql";
import "@bq/core/testing";
import "@bq/core/transport";
import "@bq/core/types";
import "@bq/core/webhook";

console.log(process.listenerCount("SIGTERM") === 0 ? "done" : "listens");
