/**
 * A fair queue with a tenant that its partner refuses, and with messages that the broker takes back during a move.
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
const refusal = () => new RateLimitError(60 * SECOND, { keyOnly: true });
const messagesOf = (tenant: string, length: number) =>
  Array.from({ length }, () => ({ message: URN, data: { tenant } }));

const OPTIONS = {
  "alone": { concurrency: FAIR },
  "with a cap": { concurrency: { ...FAIR, perKey: 2 } },
  "with a limit of the queue": { concurrency: FAIR, rateLimit: { max: 500, perMs: SECOND } },
};

for (const broker of ["redis", "sqs"] as const) {
  for (const [name, options] of Object.entries(OPTIONS)) {
    test(`${broker}, fair ${name}: keyOnly pauses one tenant, and uses no attempt`, () =>
      withFixture(BROKERS[broker], async ({ client, clock }) => {
        const { bq, seen } = client(options);
        const runs: string[] = [];
        bq.handle(URN, ({ tenant }, { attempt }) => {
          if (clock.elapsed() < SECOND) throw refusal();
          runs.push(`${tenant} ${attempt}`);
        });
        await bq.publishMany(messagesOf("spent", 150));
        await start(bq, clock);
        await clock.advance(SECOND);
        await bq.publishMany(messagesOf("other", 3));
        await clock.advance(58 * SECOND);
        assert.deepEqual(runs.splice(0), Array(3).fill("other 1"));
        await clock.advance(10 * SECOND);
        assert.deepEqual(runs, Array(150).fill("spent 1"));
        assert.deepEqual([seen.of("paused"), warningsOf(seen)], [[], []]);
      }));
  }
}

test("without fair, keyOnly does not use the key of a cap", () =>
  withFixture(BROKERS.redis, async ({ client, clock }) => {
    const { bq, seen } = client({ concurrency: { max: 5, key, perKey: 2 } });
    bq.handle(URN, () => Promise.reject(refusal()));
    await bq.publishMany(messagesOf("spent", 1));
    await start(bq, clock);
    assert.deepEqual([seen.of("paused").length, warningsOf(seen)], [1, ["keyMissing"]]);
  }));

test("a message that the broker takes back during its move leaves no entry in the line", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const link = await linkOf(fixture.client().bq);
    const line = new Line(link, "default");
    const source = { settle: () => [] } as unknown as MoverSetup["source"];
    const held = new HeldBuffer(source, fixture.clock, line.rounds);
    const deliveries = [1, 2].map((n): Delivery => (
      { queue: "default", body: Uint8Array.of(n), headers: {}, counting: {} }
    ));
    const state = {
      key: "a",
      hasHadTurn: false,
      isMovable: true,
      sinceMs: -Infinity,
      isLost: false,
    };
    held.add(deliveries.map((delivery) => ({ delivery, ...state })));
    fixture.fault = (method) => void (method === "put" && held.lost(deliveries[0]!));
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

    assert.deepEqual((await line.claim(2)).map(({ data }) => data.at(-1)), [2]);
  }));

test("a short consume() runs the entries that a dead worker had claimed", () =>
  withFixture(BROKERS.redis, async ({ client, clock }) => {
    const { bq: dead } = client();
    await dead.publish(URN, { tenant: "a" }, { queue: "samples" });
    const [sample] = await Array.fromAsync(dead.transport.peek!("samples"));
    const delivery: Delivery = { queue: "default", body: sample!.body, headers: {}, counting: {} };
    const line = new Line(await linkOf(dead), "default");
    await line.add([{ delivery, key: "a", hasHadTurn: false }]);
    await line.claim(1);
    await clock.advance(120 * SECOND);
    const { bq } = client({ concurrency: FAIR });
    const tenants: unknown[] = [];
    bq.handle(URN, ({ tenant }) => void tenants.push(tenant));

    await Promise.all([bq.consume({ waitMs: 0 }), clock.advance(30 * SECOND)]);

    assert.deepEqual(tenants, ["a"]);
  }));
