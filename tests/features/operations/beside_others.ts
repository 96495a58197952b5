/**
 * Operations beside other people on one broker: random pairs of them and a worker, and the order that they leave.
 *
 * @module
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import * as operations from "@bq/core/operations";
import type { TransportHarness } from "@bq/core/testing";
import fc from "fast-check";
import { bytes } from "../../fixtures/bytes.ts";
import { eventually, IS_SHORT_RUN, test } from "../../fixtures/harness.ts";
import { deadLetterBody, idsOn, publishBodies, URN } from "./records.ts";

const { exportMessages, planDrop, planEdit, planRedrive, search } = operations;
const receive = true;
const SHOPS = 4;

/** The size of the test on one broker. */
export interface Extent {
  /** The number of messages on the queue. */
  readonly messages: number;
  /** The number of rounds of the long run. */
  readonly rounds: number;
  readonly ignore?: boolean;
}

/** One operator's command. No writer chooses the last shop. */
const COMMAND = fc.record({
  kind: fc.constantFrom("redrive", "drop", "edit", "export", "show"),
  shop: fc.nat(SHOPS - 2),
  /** The number of messages or batches after which it lets the other one start. */
  lead: fc.nat(2),
}, { noNullPrototype: true });
type Command = typeof COMMAND extends fc.Arbitrary<infer Value> ? Value : never;
const ROUND = fc.tuple(COMMAND, COMMAND, fc.constantFrom(0, 3, 10));

/** What a command says of itself. */
interface Outcome {
  /** True where `bq` would exit with 0. */
  readonly isWhole: boolean;
  /** The ids in its file. */
  readonly lines: readonly string[];
}

/** Registers the tests on the broker of a harness. */
export function testBesideOthers(
  name: string,
  make: () => TransportHarness | Promise<TransportHarness>,
  { messages, rounds, ignore = false }: Extent,
): void {
  const testClients = (
    title: string,
    run: (client: () => BabelQueue, queue: string) => Promise<void>,
  ): void =>
    test(`${name}: ${title}`, async () => {
      const harness = await make();
      const clients: BabelQueue[] = [];
      const client = (): BabelQueue => {
        const options = { maxAttempts: 100, onEvent: (): void => {} };
        clients.push(new BabelQueue(harness.transport({ leaseMs: 120_000 }), options));
        return clients.at(-1)!;
      };
      try {
        await run(client, await harness.queue());
      } finally {
        await Promise.all(clients.map((one) => one.close()));
        await harness.close?.();
      }
    }, { ignore, timeoutMs: 300_000 });

  for (let seed = 1; seed <= (IS_SHORT_RUN ? 3 : rounds); seed++) {
    const [round] = fc.sample(ROUND, { seed, numRuns: 1, unbiased: true });
    const kinds = `${round![0].kind} beside ${round![1].kind}`;
    testClients(
      `nothing is lost, and only a whole run says so: ${kinds}, seed ${seed}`,
      (client, queue) => play(client, queue, messages, round!),
    );
  }
  testClients("a look at one message and a redrive of one keep the order", keepOrder);
}

async function play(
  client: () => BabelQueue,
  queue: string,
  messages: number,
  [first, second, taken]: readonly [Command, Command, number],
): Promise<void> {
  const own = client();
  const dlq = own.internals.deadLetterQueueOf(queue);
  const ids = Array.from({ length: messages }, (_, n) => `m${n}`);
  const shopOf = (id: string): number => Number(id.slice(1)) % SHOPS;
  await publishBodies(
    own,
    dlq,
    ids.map((id) => deadLetterBody(id, { queue, data: `{"shop":${shopOf(id)}}` })),
  );
  await eventually(async () => assert.equal((await own.size(dlq)).ready, messages));

  const handled: string[] = [];
  const worker = client();
  worker.handle(URN, (_, { messageId }) => void handled.push(messageId));
  const lead = Promise.withResolvers<void>();
  const [outcomes] = await Promise.all([
    Promise.all([
      carryOut(client(), dlq, first, lead.resolve).finally(lead.resolve),
      lead.promise.then(() => carryOut(client(), dlq, second, () => {})),
    ]),
    lead.promise.then(async () => {
      if (taken > 0) await worker.consume({ queue: dlq, maxMessages: taken, waitMs: 100 });
      await worker.close();
    }),
  ]);

  const commands = [first, second];
  const kept = outcomes.flatMap(({ lines }, at) => commands[at]!.kind === "drop" ? lines : []);
  const moved = await idsOn(own, queue);
  let stayed: string[] = [];
  await eventually(async () => {
    stayed = await idsOn(own, dlq);
    const found = new Set([...stayed, ...moved, ...kept, ...handled]);
    assert.deepEqual(ids.filter((id) => !found.has(id)), [], "lost");
  });
  const chosen = commands.filter(isWriter).map(({ shop }) => shop);
  assert.deepEqual([...moved, ...kept].filter((id) => !chosen.includes(shopOf(id))), [], "taken");
  for (const [at, { isWhole, lines }] of outcomes.entries()) {
    const command = commands[at]!;
    if (!isWhole) continue;
    if (command.kind === "export") {
      assert.deepEqual(stayed.filter((id) => !lines.includes(id)), [], "not exported");
    } else if (isWriter(command)) {
      assert.deepEqual(stayed.filter((id) => shopOf(id) === command.shop), [], "left behind");
    }
  }
  // Alone again, each command is whole.
  assert.ok((await carryOut(own, dlq, { ...first, kind: "export" }, () => {})).isWhole);
}

function isWriter({ kind }: Command): boolean {
  return kind !== "export" && kind !== "show";
}

async function carryOut(
  bq: BabelQueue,
  queue: string,
  { kind, shop, lead }: Command,
  letOthersStart: () => void,
): Promise<Outcome> {
  const lines: string[] = [];
  const add = (line: string): number => lines.push(JSON.parse(line).id);
  const advance = (): void => void (lead-- <= 0 && letOthersStart());
  const look = { where: `data.shop:${shop}`, receive };
  let isWhole = true;
  if (kind === "show") {
    for await (const _ of search(bq, queue, { ...look, max: 1 })) letOthersStart();
  } else if (kind === "export") {
    for await (
      const line of exportMessages(bq, queue, {
        receive,
        onUnseen: () => isWhole = false,
      })
    ) {
      add(line);
      advance();
    }
  } else {
    advance();
    const plan = await {
      redrive: () => planRedrive(bq, queue, look),
      drop: () => planDrop(bq, queue, { ...look, keep: (batch) => batch.forEach(add) }),
      edit: () => planEdit(bq, queue, { ...look, change: (data) => ({ ...data, mended: true }) }),
    }[kind]();
    advance();
    const { done, error } = await plan.apply({ onProgress: advance });
    isWhole = done === plan.count && error === undefined && Object.keys(plan.skipped).length === 0;
  }
  return { isWhole, lines };
}

async function keepOrder(client: () => BabelQueue, queue: string): Promise<void> {
  const bq = client();
  const dlq = bq.internals.deadLetterQueueOf(queue);
  const { keys, order } = bq.transport.capabilities;
  // More than one batch.
  const ids = Array.from({ length: 110 }, (_, n) => `m${n}`);
  await bq.connect();
  const key = keys ? { key: "customer" } : {};
  await bq.transport.publish(
    dlq,
    ids.map((id) => ({ body: bytes(deadLetterBody(id, { queue })), ...key })),
  );
  await eventually(async () => assert.equal((await bq.size(dlq)).ready, ids.length));
  assert.equal((await Array.fromAsync(search(bq, dlq, { max: 1, receive }))).length, 1);
  for await (const _ of search(bq, dlq, { receive })) break;
  assert.equal((await (await planRedrive(bq, dlq, { where: "id:m3", receive })).apply()).done, 1);
  const inOrder = (some: string[]): string[] => order === "none" ? some.sort() : some;
  await eventually(async () =>
    assert.deepEqual(inOrder(await idsOn(bq, dlq)), inOrder(ids.filter((id) => id !== "m3")))
  );
}
