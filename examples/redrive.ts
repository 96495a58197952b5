/**
 * Redrives a dead letter (sends it back to its queue) without repeating a side effect.
 *
 * The handler sends an email and then fails. The redrive adds a signed header that marks the
 * message as a _replay_, so on the second run `ctx.effect` skips the email.
 *
 * Run it with `deno run examples/redrive.ts`.
 *
 * @module
 */

import { BabelQueue, memory } from "@bq/core";
import { redrive, replayGuard } from "@bq/core/redrive";

// In production, workers and operators read the same key from a secret store.
const keys = { k1: crypto.getRandomValues(new Uint8Array(32)) };

const bq = new BabelQueue(memory(), {
  queue: "orders",
  maxAttempts: 1,
  onEvent(event) {
    if (event.type === "deadLettered") console.log(`moved to '${event.deadLetterQueue}'`);
    if (event.type === "replayVerified") console.log(`replay, signed with '${event.keyId}'`);
  },
});
bq.use(replayGuard({ policy: "require", keys }));

let ledgerIsUp = false;
bq.handle("urn:babel:orders:created", async (order, ctx) => {
  await ctx.effect(() => console.log(`mail for order ${order.order_id}`));
  if (!ledgerIsUp) throw new Error("the ledger is down");
  console.log(`booked order ${order.order_id}`);
});

await bq.publish("urn:babel:orders:created", { order_id: 1042 });
await bq.consume({ waitMs: 0 });

ledgerIsUp = true;
const { items } = await redrive(bq, "orders.dlq", { dryRun: true });
for (const { urn, to } of items) console.log(`dry run: ${urn} would go to '${to}'`);

await redrive(bq, "orders.dlq", {
  select: (_, record) => record.error === "the ledger is down",
  // Mark the message as a replay, and sign the marker so that `replayGuard` accepts it.
  bypass: { keys },
});
await bq.consume({ waitMs: 0 });
await bq.close();
