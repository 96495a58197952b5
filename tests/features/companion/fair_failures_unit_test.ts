/**
 * Tests a fair queue (`features/companion/fair/`) when a tenant is rate-limited, the broker takes a
 * message back, or a worker dies.
 *
 * A fair worker _moves_ a backlog from the broker into the _line_, a list in the companion's store
 * in which tenants take turns.
 *
 * @module
 * @level unit
 */

import { RateLimitError } from "@bq/core";
import type { Delivery } from "@bq/core/transport";
import type { KeyOf } from "@bq/core/types";
import assert from "node:assert/strict";
import { linkOf } from "../../../features/companion/admin.ts";
import { HeldBuffer } from "../../../features/companion/fair/held.ts";
import { Line } from "../../../features/companion/fair/line.ts";
import { Mover, type MoverSetup } from "../../../features/companion/fair/mover.ts";
import { test } from "../../fixtures/harness.ts";
import { BROKERS, SECOND, start, URN, warningsOf, withFixture } from "./fixture.ts";

const key: KeyOf = ({ data }) => data["tenant"];
const FAIR = { max: 5, key, fair: true };
const tenantRateLimitError = () => new RateLimitError(60 * SECOND, { keyOnly: true });
const messagesOf = (tenant: string, length: number) =>
  Array.from({ length }, () => ({ message: URN, data: { tenant } }));

const OPTIONS = {
  "only fair": { concurrency: FAIR },
  "fair and perKey": { concurrency: { ...FAIR, perKey: 2 } },
  "fair and rateLimit": { concurrency: FAIR, rateLimit: { max: 500, perMs: SECOND } },
};

for (const broker of ["redis", "sqs"] as const) {
  for (const [name, options] of Object.entries(OPTIONS)) {
    test(`${broker}: with ${name}, a keyOnly RateLimitError pauses one tenant, and uses no attempt`, () =>
      withFixture(BROKERS[broker], async ({ client, clock }) => {
        const { bq, seen } = client(options);
        const runs: { tenant: unknown; attempt: number }[] = [];
        bq.handle(URN, ({ tenant }, { attempt }) => {
          if (clock.elapsed() < SECOND) throw tenantRateLimitError();
          runs.push({ tenant, attempt });
        });
        await bq.publishMany(messagesOf("spent", 150));
        await start(bq, clock);
        await clock.advance(SECOND);

        // During the pause of 60 s, only the other tenant runs.
        await bq.publishMany(messagesOf("other", 3));
        await clock.advance(58 * SECOND);
        assert.deepEqual(runs, Array(3).fill({ tenant: "other", attempt: 1 }));

        // The pause expires.
        runs.length = 0;
        await clock.advance(10 * SECOND);
        assert.deepEqual(runs, Array(150).fill({ tenant: "spent", attempt: 1 }));
        assert.deepEqual(seen.of("paused"), []);
        assert.deepEqual(warningsOf(seen), []);
      }));
  }
}

test("without fair, a keyOnly RateLimitError ignores concurrency.key, pauses the queue and warns", () =>
  withFixture(BROKERS.redis, async ({ client, clock }) => {
    const { bq, seen } = client({ concurrency: { max: 5, key, perKey: 2 } });
    bq.handle(URN, () => Promise.reject(tenantRateLimitError()));
    await bq.publishMany(messagesOf("spent", 1));
    await start(bq, clock);
    assert.equal(seen.of("paused").length, 1);
    assert.deepEqual(warningsOf(seen), ["keyMissing"]);
  }));

test("a message that the broker takes back during its move leaves no entry in the line", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const link = await linkOf(fixture.client().bq);
    const line = new Line(link, "default");
    const source = { settle: () => [] } as unknown as MoverSetup["source"];
    const held = new HeldBuffer(source, fixture.clock, line.rounds);
    const takenBack = 1;
    const kept = 2;
    const deliveries = [takenBack, kept].map((n): Delivery => (
      { queue: "default", body: Uint8Array.of(n), headers: {}, counting: {} }
    ));
    const state = {
      key: "a",
      hasHadTurn: false,
      goesToFront: false,
      isMovable: true,
      sinceMs: -Infinity,
      isLost: false,
    };
    held.add(deliveries.map((delivery) => ({ delivery, ...state })));
    fixture.fault = (method) => {
      if (method === "put") held.lost(deliveries[0]!);
      return undefined;
    };
    const demand = { keyRoom: () => undefined } as unknown as MoverSetup["demand"];
    const { signal: receiving } = new AbortController();
    const mover = new Mover(link, {
      source,
      line,
      held,
      demand,
      receiving,
      mayHold: () => false,
      moved() {},
      joined() {},
    });

    mover.move();
    await mover.idle();

    // An entry's data ends with the message's body, which here is one byte.
    assert.deepEqual((await line.claim(2)).map(({ data }) => data.at(-1)), [kept]);
  }));

test("consume() with waitMs: 0 handles an entry that a dead worker had claimed", () =>
  withFixture(BROKERS.redis, async ({ client, clock }) => {
    const { bq: dead } = client();
    await dead.publish(URN, { tenant: "a" }, { queue: "samples" });
    const [sample] = await Array.fromAsync(dead.transport.peek!("samples"));
    const delivery: Delivery = { queue: "default", body: sample!.body, headers: {}, counting: {} };
    const line = new Line(await linkOf(dead), "default");
    await line.add([{ delivery, key: "a", goesToFront: false }]);
    await line.claim(1);
    // Wait well past the claim's lease of 15 s.
    await clock.advance(120 * SECOND);
    const { bq } = client({ concurrency: FAIR });
    const tenants: unknown[] = [];
    bq.handle(URN, ({ tenant }) => void tenants.push(tenant));

    await Promise.all([bq.consume({ waitMs: 0 }), clock.advance(30 * SECOND)]);

    assert.deepEqual(tenants, ["a"]);
  }));
