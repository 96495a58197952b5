/**
 * Transport suite tests for headers, which travel outside the body. A transport without the
 * `headers` capability must drop them. Every transport drops a header with an empty name or value.
 *
 * @module
 */

import { check, equal } from "./assert.ts";
import type { HeaderCarrier } from "../../../core/headers.ts";
import type { Delivery } from "../../../transports/kit/transport.ts";
import { bytes, envelope, text, TRACEPARENT, URN } from "./bodies.ts";
import type { SuiteTest } from "./test_function.ts";

/** The replay marker. If a message has this header, `ctx.effect` skips its side effect. */
const REPLAY_HEADER = "bq-replay-bypass";

export const headerTests: readonly SuiteTest[] = [
  {
    title: "headers travel beside the body, or are dropped where there is no place",
    async run(fixture) {
      const { bq } = fixture.createClient();
      const headers = { traceparent: TRACEPARENT, tenant: "größe 7", empty: "", "": "nameless" };
      await bq.publish(URN, {}, { headers });
      const [delivery] = await fixture.receiveAndAck(fixture.queue, 1);
      const expected = fixture.capabilities.headers
        ? { traceparent: TRACEPARENT, tenant: "größe 7" }
        : {};
      equal(delivery!.headers, expected, "the delivery's headers");
      equal(Object.getPrototypeOf(delivery!.headers), null, "the prototype of delivery.headers");
      check(!text(delivery!.body).includes(TRACEPARENT), "headers are not written into the body");
    },
  },
  {
    title: "blank headers are no headers",
    async run(fixture) {
      const { bq } = fixture.createClient();
      const body = bytes("any bytes: no header touches them");
      await bq.publishRaw(fixture.queue, body, { headers: { empty: "", "": "nameless" } });
      const [delivery] = await fixture.receiveAndAck(fixture.queue, 1);
      equal(delivery!.headers, {}, "the delivery's headers");
      equal(delivery!.body, body, "the delivery's body");
    },
  },
  {
    title: "a message that goes on from another broker keeps its headers, under its own",
    async run(fixture) {
      const body = bytes(envelope(fixture.queue));
      const source: Delivery = {
        queue: "elsewhere",
        body,
        headers: { traceparent: "another", tenant: "7" },
        schemaVersion: undefined,
        counting: {},
      };
      const transport = await fixture.openTransport();
      // A message inherits the headers of the delivery in `from`. Its own headers take precedence.
      await transport.publish(fixture.queue, [{ body, from: source }]);
      await transport.publish(fixture.queue, [{
        body,
        from: source,
        headers: { traceparent: TRACEPARENT },
      }]);
      const deliveries = await fixture.receiveAndAck(fixture.queue, 2);
      const expected = [source.headers, { ...source.headers, traceparent: TRACEPARENT }]
        .map((headers) => fixture.capabilities.headers ? headers : {});
      const byTraceparent = (a: HeaderCarrier, b: HeaderCarrier): number =>
        `${a["traceparent"]}`.localeCompare(`${b["traceparent"]}`);
      equal(
        deliveries.map(({ headers }) => headers).sort(byTraceparent),
        expected.toSorted(byTraceparent),
        "the headers of the messages published with 'from'",
      );
    },
  },
  {
    title:
      "headers, the replay marker too, stay with a message that is retried, and no handler changes them",
    async run(fixture) {
      const client = fixture.createClient({ deadLetter: true });
      const runs: [Record<string, string>, boolean][] = [];
      const effects: number[] = [];
      client.bq.handle(URN, async (_, ctx) => {
        // The headers are frozen, so these changes must have no effect.
        Reflect.set(ctx.headers, "added", "by the handler");
        Reflect.deleteProperty(ctx.headers, REPLAY_HEADER);
        runs.push([{ ...ctx.headers }, ctx.replay]);
        await ctx.effect(() => effects.push(ctx.attempt));
        if (runs.length === 1) throw new Error("fails once");
      });
      const headers = { traceparent: TRACEPARENT, [REPLAY_HEADER]: "1" };
      await client.bq.publish(URN, {}, { headers });
      const worker = fixture.startWorker(client);
      await client.events.waitFor("handled");
      await worker.stop();
      const carriesHeaders = fixture.capabilities.headers;
      const expected = [carriesHeaders ? headers : {}, carriesHeaders];
      equal(runs, runs.map(() => expected), "[ctx.headers, ctx.replay] for each delivery");
      equal(runs.length, 2, "the number of deliveries");
      equal(
        effects.length,
        carriesHeaders ? 0 : runs.length,
        "the number of ctx.effect() callbacks that ran",
      );
    },
  },
  {
    title: "headers, but not the replay marker, go into the dead-letter record",
    async run(fixture) {
      const client = fixture.createClient({ deadLetter: true, maxAttempts: 1 });
      client.bq.handle(URN, () => {
        throw new Error("fails always");
      });
      const headers = { traceparent: TRACEPARENT, [REPLAY_HEADER]: "1" };
      await client.bq.publish(URN, {}, { headers });
      await client.bq.publishRaw(fixture.queue, bytes("not json"), { headers });
      const worker = fixture.startWorker(client);
      await client.events.waitFor(() => client.events.of("deadLettered").length === 2);
      await worker.stop();
      const expected = fixture.capabilities.headers ? { traceparent: TRACEPARENT } : {};
      for (const record of await fixture.receiveAndAck(fixture.deadLetterQueue, 2)) {
        equal(record.headers, expected, "the dead letter's headers");
      }
    },
  },
  {
    title: "what a handler publishes continues the trace and carries no header by itself",
    async run(fixture) {
      const client = fixture.createClient({ deadLetter: true });
      const nextQueue = await fixture.harness.queue();
      client.bq.handle(URN, async (_, ctx) => {
        await ctx.publish(`${URN}:next`, {}, { queue: nextQueue });
      });
      await client.bq.publish(URN, {}, {
        traceId: "trace-7",
        headers: { traceparent: TRACEPARENT, [REPLAY_HEADER]: "1" },
      });
      const worker = fixture.startWorker(client);
      await client.events.waitFor("handled");
      await worker.stop();
      const [followUp] = await fixture.receiveAndAck(nextQueue, 1);
      equal(
        JSON.parse(text(followUp!.body)).trace_id,
        "trace-7",
        "the follow-up message's trace_id",
      );
      equal(followUp!.headers, {}, "the follow-up message's headers");
    },
  },
];
