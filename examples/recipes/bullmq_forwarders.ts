/**
 * Exchanges messages with `@babelqueue/bullmq`, which stores envelopes as BullMQ jobs. The
 * forwarders keep a message's id and trace id, but not its headers.
 *
 * Copy this file into your project. Before you adapt it, read "Exchange messages with
 * `@babelqueue/bullmq`" in `docs/guides/recipes.md`.
 *
 * @module
 */

import type { BabelQueue, BabelQueueError } from "@bq/core";
import { DelayedError, Queue, Worker } from "bullmq";

const RETRIED = ["connection", "publish_failed", "publish_uncertain"];

/**
 * Forwards the jobs of BullMQ's queue "orders" to `bq`, and welcome mails from `bq` to BullMQ's
 * queue "mail". Close `inbound` and `outbound` at shutdown.
 */
export function startForwarders(bq: BabelQueue, url: string): { inbound: Worker; outbound: Queue } {
  const connection = { url };
  const inbound = new Worker("orders", async (job, token) => {
    const { job: urn, data, meta, trace_id } = job.data;
    try {
      await bq.publish(urn, data, { messageId: meta.id, traceId: trace_id });
    } catch (error) {
      if (!RETRIED.includes((error as BabelQueueError).code)) throw error;
      console.warn(`Job ${job.id} will be forwarded again: ${error}`);
      // Unlike a failure, this uses none of the job's attempts.
      await job.moveToDelayed(Date.now() + 1_000, token);
      throw new DelayedError();
    }
  }, { connection });

  const outbound = new Queue("mail", { connection });
  bq.handle("urn:babel:mail:welcome", async (_, ctx) => {
    await outbound.add(ctx.urn, ctx.envelope);
  }, { bigint: false });
  return { inbound, outbound };
}
