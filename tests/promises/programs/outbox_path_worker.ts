/**
 * The worker process for `../outbox_path/`, or with `isRelay` its outbox relay. It takes a
 * `WorkerPlan` as a JSON argument, writes ledger entries, and shuts down on SIGTERM.
 *
 * @module
 */

import { writeSync } from "node:fs";
import process from "node:process";
import { inspect } from "node:util";
import { describeEvent } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { idempotent } from "@bq/core/idempotency";
import { OutboxRelay } from "@bq/core/outbox";
import { shutdownSignal } from "@bq/core/process";
import type { Transport } from "@bq/core/transport";
import { text } from "../../fixtures/bytes.ts";
import { useTracing } from "../features.ts";
import {
  Booked,
  createService,
  encryption,
  failsAtFirst,
  LEASE_MS,
} from "../outbox_path/service.ts";
import type { Entry, WorkerPlan } from "../plan.ts";
import { withMethod } from "../recording.ts";
import { transportOf } from "../transports.ts";

const HANDLER_MS = 50;

const plan: WorkerPlan & { isRelay?: boolean } = JSON.parse(process.argv[2]!);
const write = (entry: Entry): void =>
  void writeSync(1, `${JSON.stringify({ ...entry, atMs: Date.now() })}\n`);

/** Kills the process once the broker has confirmed a publish, so before the rows are deleted. */
function dyingAfterSend(transport: Transport): Transport {
  return withMethod(transport, "publish", async (queue, messages, options) => {
    const outcomes = await transport.publish(queue, messages, options);
    const sent = messages.filter((_, index) => outcomes[index]!.status === "confirmed");
    for (const { body } of sent) write({ is: "kills", n: JSON.parse(text(body)).data.n });
    if (sent.length > 0) process.kill(process.pid, "SIGKILL");
    return outcomes;
  });
}

/** Records each delivery as the broker had it, before any plugin decrypts or skips it. */
function recordingDeliveries(transport: Transport): Transport {
  return withMethod(transport, "subscribe", async (queue, options) => {
    const subscription = await transport.subscribe(queue, options);
    return withMethod(subscription, "receive", async (...args) => {
      const deliveries = await subscription.receive(...args);
      for (const { body, headers } of deliveries) {
        write({ is: "delivered", text: `${text(body)}\n${JSON.stringify(headers)}` });
      }
      return deliveries;
    });
  });
}

const transport = await transportOf(plan);
const diesAfterSend = plan.commands.includes("die after a send");
const { bq, outboxStore, handledIds, close } = createService(
  diesAfterSend ? dyingAfterSend(transport) : recordingDeliveries(transport),
  plan,
  {
    concurrency: plan.trial.handlers,
    retry: { baseMs: 300 },
    onEvent(event): void {
      const { messageId, code } = event as { messageId?: string; code?: string };
      // A logger may print the whole event, with its error and the error's causes.
      const logged = `${describeEvent(event)}\n${inspect(event, { depth: 8 })}`;
      write({
        is: "event",
        type: event.type,
        text: logged,
        ...(messageId && { messageId }),
        ...(code && { code }),
      });
    },
  },
);
const spanTraceId = await useTracing(bq, (span) => write({ is: "span", text: span }));

function handleBookings(): void {
  bq.use(idempotent(handledIds, { leaseMs: LEASE_MS }));
  bq.use(encryption());
  bq.handle(Booked, async ({ n, secret }, { attempt, traceId }) => {
    write({ is: "begun", n, secret, traceId, spanTraceId: spanTraceId()! });
    await systemClock.sleep(HANDLER_MS);
    if (n === plan.culprit || (failsAtFirst(n) && attempt === 1)) {
      write({ is: "failed", n });
      throw new Error(`row ${n} is refused for ${secret}`);
    }
    write({ is: "done", n });
  });
}

const { stop: signal } = shutdownSignal();
write({ is: "event", type: "loaded", text: "" });
if (plan.isRelay) {
  const timing = { leaseMs: LEASE_MS, timeoutMs: LEASE_MS / 3 };
  await new OutboxRelay(bq, outboxStore, timing).run({ signal });
} else {
  handleBookings();
  await bq.run({ signal });
}
await close();
process.exit(0);
