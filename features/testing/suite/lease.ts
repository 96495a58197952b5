/**
 * Transport suite tests for extending and losing leases. A _lease_ is the time for which one worker
 * owns a message, like the visibility timeout of SQS.
 *
 * @module
 */

import { systemClock } from "../../../core/clock.ts";
import { inject } from "../inject.ts";
import { check, equal } from "./assert.ts";
import { bytes, envelope, text, URN } from "./bodies.ts";
import type { SuiteTest } from "./test_function.ts";
import { eventually, type Fixture, TIMEOUT_MS } from "./fixture.ts";
import { settleOne } from "../settle_one.ts";

/** Workers extend a lease halfway through, so this lease survives a 3 s stall of the process. */
const MIN_SAFE_LEASE_MS = 8_000;

const WAIT_BEFORE_EXTEND_MS = 200;

/** Returns the lease duration for the tests in which a lease must not be lost. */
function safeLeaseMs({ capabilities, features }: Fixture): number {
  return Math.max(features.leaseMs, capabilities.leases ? MIN_SAFE_LEASE_MS : 0);
}

export const leaseTests: readonly SuiteTest[] = [
  {
    title: "a delivery says when its lease ends, where there are leases",
    async run(fixture) {
      const transport = await fixture.openTransport();
      await inject(transport, fixture.queue, envelope(fixture.queue));
      const { take } = await fixture.subscribe(fixture.queue, { transport });
      const beforeMs = systemClock.now();
      const { leaseUntilMs } = (await take(1))[0]!;
      if (!fixture.capabilities.leases) {
        return equal(leaseUntilMs, undefined, "leaseUntilMs on a transport without leases");
      }
      check(
        leaseUntilMs !== undefined && leaseUntilMs > beforeMs,
        "the delivery's leaseUntilMs is in the future",
      );
    },
  },
  {
    title: "a handler that takes longer than the lease keeps its message",
    async run(fixture) {
      const leaseMs = safeLeaseMs(fixture);
      const client = fixture.createClient({ deadLetter: true }, fixture.transport({ leaseMs }));
      const attempts: number[] = [];
      client.bq.handle(URN, async (_, ctx) => {
        attempts.push(ctx.attempt);
        // Run past the original expiry, so that only an extension can keep the message.
        await systemClock.sleep(leaseMs + fixture.features.leaseMs / 2, ctx.signal);
        check(!ctx.signal.aborted, "the handler does not lose its lease");
      });
      await client.bq.publish(URN, {});
      const secondClient = fixture.createClient(
        { deadLetter: true },
        fixture.transport({ leaseMs }),
      );
      let hasSeenMarker = false;
      secondClient.bq.handle(URN, ({ marker }, ctx) => {
        if (marker === true) hasSeenMarker = true;
        else attempts.push(ctx.attempt);
      });
      const worker = fixture.startWorker(client, { concurrency: fixture.features.concurrency });
      await eventually("the first worker starts handling the message", () => attempts.length === 1);
      const secondWorker = fixture.startWorker(secondClient);
      await client.events.waitFor("handled");
      await worker.stop();
      // Send a marker message, to prove that the second worker can receive from this queue.
      await client.bq.publish(URN, { marker: true });
      await eventually("the second worker handles a later message", () => hasSeenMarker);
      await secondWorker.stop();
      equal(attempts, [1], "the ctx.attempt values across both workers");
      await fixture.expectEmpty();
    },
  },
  {
    title: "extend() moves the end of the lease, where leases can be extended",
    async run(fixture) {
      const transport = await fixture.openTransport({ leaseMs: safeLeaseMs(fixture) });
      await inject(transport, fixture.queue, envelope(fixture.queue));
      const { subscription, take } = await fixture.subscribe(fixture.queue, { transport });
      const [delivery] = await take(1);
      if (subscription.extend === undefined) return;
      check(fixture.capabilities.leases, "a transport with extend() declares capabilities.leases");
      const firstEndMs = delivery!.leaseUntilMs!;
      await systemClock.sleep(WAIT_BEFORE_EXTEND_MS);
      let newEndMs = await subscription.extend(delivery!);
      check(
        newEndMs !== null && newEndMs >= firstEndMs,
        "extend() returns an expiry no earlier than the delivery's leaseUntilMs",
      );
      // A transport may round the expiry, or skip an early extension, so retry until the lease ends.
      while (newEndMs !== null && newEndMs <= firstEndMs && systemClock.now() < firstEndMs) {
        await systemClock.sleep(WAIT_BEFORE_EXTEND_MS);
        newEndMs = await subscription.extend(delivery!);
      }
      check(
        newEndMs !== null && newEndMs > firstEndMs,
        "extend() returns a later expiry before the lease ends",
      );
      await settleOne(subscription, delivery!, { kind: "ack" });
      equal(
        await subscription.extend(delivery!),
        null,
        "the result of extend() on a settled delivery",
      );
    },
  },
  {
    title: "a message whose lease has ended goes to another worker; without leases it stays",
    async run(fixture) {
      const { leaseMs, quietMs, recoveryCounts } = fixture.features;
      const id = crypto.randomUUID();
      const body = bytes(envelope(fixture.queue, { id }));
      const firstTransport = await fixture.openTransport({ leaseMs });
      await firstTransport.publish(fixture.queue, [{ body }]);
      const firstReader = await fixture.subscribe(fixture.queue, { transport: firstTransport });
      const [firstDelivery] = await firstReader.take(1);
      const secondTransport = await fixture.openTransport({ leaseMs: TIMEOUT_MS });
      const secondReader = await fixture.subscribe(fixture.queue, { transport: secondTransport });
      if (fixture.capabilities.leases) {
        const [redelivery] = await secondReader.take(1);
        // On some brokers, recovering an expired message increases `attempts` in its body.
        const attempts = recoveryCounts ? 1 : 0;
        const expectedBody = envelope(fixture.queue, { id, attempts });
        equal(text(redelivery!.body), expectedBody, "the redelivered body");
        equal(
          await firstReader.subscription.extend?.(firstDelivery!) ?? null,
          null,
          "the result of extend() on an expired lease",
        );
        equal(
          await settleOne(firstReader.subscription, firstDelivery!, { kind: "ack" }),
          "expired",
          "the result of an ack after the lease expired",
        );
        equal(
          await settleOne(secondReader.subscription, redelivery!, { kind: "ack" }),
          "settled",
          "the result of acknowledging the redelivery",
        );
      } else {
        equal(
          (await secondReader.subscription.receive(1, quietMs)).length,
          0,
          "the number of messages that the second subscription received",
        );
        equal(
          await settleOne(firstReader.subscription, firstDelivery!, { kind: "ack" }),
          "settled",
          "the result of acknowledging the delivery",
        );
      }
      await secondReader.subscription.close();
      await firstReader.subscription.close();
      await fixture.expectEmpty();
    },
  },
  {
    title: "a handler whose lease is lost is aborted, and its late result changes nothing",
    needs: "expireLease",
    async run(fixture) {
      const { leaseMs } = fixture.features;
      const client = fixture.createClient({ deadLetter: true }, fixture.transport({ leaseMs }));
      const abortedPerRun: boolean[] = [];
      client.bq.handle(URN, async (_, ctx) => {
        if (abortedPerRun.length === 0) {
          await fixture.harness.expireLease?.(fixture.queue);
          await systemClock.sleep(TIMEOUT_MS, ctx.signal);
        }
        abortedPerRun.push(ctx.signal.aborted);
      });
      await client.bq.publish(URN, {});
      const worker = fixture.startWorker(client);
      await client.events.waitFor("leaseLost");
      await eventually("the message is handled again", () => abortedPerRun.length >= 2);
      await worker.stop();
      equal(abortedPerRun, [true, false], "ctx.signal.aborted for each delivery");
      equal(
        client.events.of("handled").length,
        1,
        "the number of 'handled' events",
      );
      await fixture.expectEmpty();
    },
  },
];
