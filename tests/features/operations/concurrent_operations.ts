/**
 * Shared tests of operations (`features/operations/`) that compete for one dead-letter queue, and
 * of the order in which operations leave a queue. Each transport's tests call them with their own
 * harness.
 *
 * In a _round_, two random commands run concurrently, and a worker may consume the same queue. A
 * _writer_ is a command that changes the queue: it redrives, drops or edits the messages of one
 * shop. A command may miss messages that another client holds, but must then not report success.
 *
 * @module
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import * as operations from "@bq/core/operations";
import type { TransportHarness } from "@bq/core/testing";
import * as fc from "fast-check";
import { bytes } from "../../fixtures/bytes.ts";
import { eventually, IS_SHORT_RUN, test } from "../../fixtures/harness.ts";
import { deadLetterBody, idsOn, publishBodies, URN } from "./records.ts";

const { exportMessages, planDrop, planEdit, planRedrive, search } = operations;
/** Allows an operation to read a queue by receiving its messages, if the broker cannot peek. */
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
  /** The number of messages or batches after which the other command may start. */
  headStart: fc.nat(2),
}, { noNullPrototype: true });
type Command = typeof COMMAND extends fc.Arbitrary<infer Value> ? Value : never;
/** Two commands, and the maximum number of messages that the worker consumes. */
const ROUND = fc.tuple(COMMAND, COMMAND, fc.constantFrom(0, 3, 10));

/** What a command reports. */
interface Outcome {
  /** True if `bq` would exit with 0. */
  readonly reportsSuccess: boolean;
  /** The ids of the messages that an export wrote, or that a drop saved as a backup. */
  readonly savedIds: readonly string[];
}

/** Registers the tests on the broker of a harness. */
export function testBesideOthers(
  name: string,
  createHarness: () => TransportHarness | Promise<TransportHarness>,
  { messages, rounds, ignore = false }: Extent,
): void {
  const testWithClients = (
    title: string,
    run: (createClient: () => BabelQueue, queue: string) => Promise<void>,
  ): void =>
    test(`${name}: ${title}`, async () => {
      const harness = await createHarness();
      const clients: BabelQueue[] = [];
      const createClient = (): BabelQueue => {
        const options = { maxAttempts: 100, onEvent: (): void => {} };
        clients.push(new BabelQueue(harness.transport({ leaseMs: 120_000 }), options));
        return clients.at(-1)!;
      };
      try {
        await run(createClient, await harness.queue());
      } finally {
        await Promise.all(clients.map((client) => client.close()));
        await harness.close?.();
      }
    }, { ignore, timeoutMs: 300_000 });

  for (let seed = 1; seed <= (IS_SHORT_RUN ? 3 : rounds); seed++) {
    testWithClients(
      `two concurrent commands lose nothing, and report success only if complete (seed ${seed})`,
      async (createClient, queue) => {
        const [round] = await fc.sample(fc.noBias(ROUND), { seed, numRuns: 1 });
        await assertRoundIsSafe(createClient, queue, messages, round!).catch((cause) => {
          throw new Error(`${round![0].kind} and ${round![1].kind} are not safe`, { cause });
        });
      },
    );
  }
  testWithClients(
    "searching for one message and redriving another keep the queue's order",
    assertOrderIsKept,
  );
}

async function assertRoundIsSafe(
  createClient: () => BabelQueue,
  queue: string,
  messages: number,
  [first, second, maxConsumed]: readonly [Command, Command, number],
): Promise<void> {
  const bq = createClient();
  const dlq = bq.internals.deadLetterQueueOf(queue);
  const ids = Array.from({ length: messages }, (_, n) => `m${n}`);
  const shopOf = (id: string): number => Number(id.slice(1)) % SHOPS;
  await publishBodies(
    bq,
    dlq,
    ids.map((id) => deadLetterBody(id, { queue, data: `{"shop":${shopOf(id)}}` })),
  );
  await eventually(async () => assert.equal((await bq.size(dlq)).ready, messages));

  const handled: string[] = [];
  const worker = createClient();
  worker.handle(URN, (_, { messageId }) => void handled.push(messageId));
  const othersMayStart = Promise.withResolvers<void>();
  const [outcomes] = await Promise.all([
    Promise.all([
      runCommand(createClient(), dlq, first, othersMayStart.resolve).finally(
        othersMayStart.resolve,
      ),
      othersMayStart.promise.then(() => runCommand(createClient(), dlq, second, () => {})),
    ]),
    othersMayStart.promise.then(async () => {
      if (maxConsumed > 0) {
        await worker.consume({ queue: dlq, maxMessages: maxConsumed, waitMs: 100 });
      }
      await worker.close();
    }),
  ]);

  const commands = [first, second];
  const dropped = outcomes.flatMap(({ savedIds }, index) =>
    commands[index]!.kind === "drop" ? savedIds : []
  );
  const moved = await idsOn(bq, queue);
  let stayed: string[] = [];
  await eventually(async () => {
    stayed = await idsOn(bq, dlq);
    const found = new Set([...stayed, ...moved, ...dropped, ...handled]);
    const lost = ids.filter((id) => !found.has(id));
    assert.deepEqual(lost, [], `messages were lost: ${lost}`);
  });
  const selectedShops = commands.filter(isWriter).map(({ shop }) => shop);
  const wronglyRemoved = [...moved, ...dropped].filter((id) => !selectedShops.includes(shopOf(id)));
  assert.deepEqual(wronglyRemoved, [], `unselected messages were removed: ${wronglyRemoved}`);
  for (const [index, { reportsSuccess, savedIds }] of outcomes.entries()) {
    const command = commands[index]!;
    if (!reportsSuccess) continue;
    if (command.kind === "export") {
      const omitted = stayed.filter((id) => !savedIds.includes(id));
      assert.deepEqual(omitted, [], `the export reported success, but omitted ${omitted}`);
    } else if (isWriter(command)) {
      const missed = stayed.filter((id) => shopOf(id) === command.shop);
      assert.deepEqual(missed, [], `the ${command.kind} reported success, but missed ${missed}`);
    }
  }

  const soloExport = await runCommand(bq, dlq, { ...first, kind: "export" }, () => {});
  assert.ok(
    soloExport.reportsSuccess,
    `an export that ran alone was incomplete, with ${soloExport.savedIds.length} messages`,
  );
}

function isWriter({ kind }: Command): boolean {
  return kind !== "export" && kind !== "show";
}

async function runCommand(
  bq: BabelQueue,
  queue: string,
  { kind, shop, headStart }: Command,
  letOthersStart: () => void,
): Promise<Outcome> {
  const savedIds: string[] = [];
  const saveLine = (line: string): number => savedIds.push(JSON.parse(line).id);
  const countStep = (): void => {
    if (headStart <= 0) letOthersStart();
    headStart--;
  };
  const selection = { where: `data.shop:${shop}`, receive };
  let reportsSuccess = true;
  if (kind === "show") {
    for await (const _ of search(bq, queue, { ...selection, max: 1 })) letOthersStart();
  } else if (kind === "export") {
    for await (
      const line of exportMessages(bq, queue, {
        receive,
        onUnseen: () => reportsSuccess = false,
      })
    ) {
      saveLine(line);
      countStep();
    }
  } else {
    countStep();
    const plan = await {
      redrive: () => planRedrive(bq, queue, selection),
      drop: () => planDrop(bq, queue, { ...selection, keep: (batch) => batch.forEach(saveLine) }),
      edit: () =>
        planEdit(bq, queue, { ...selection, change: (data) => ({ ...data, mended: true }) }),
    }[kind]();
    countStep();
    const { done, error } = await plan.apply({ onProgress: countStep });
    reportsSuccess = done === plan.count && error === undefined &&
      Object.keys(plan.skipped).length === 0;
  }
  return { reportsSuccess, savedIds };
}

async function assertOrderIsKept(createClient: () => BabelQueue, queue: string): Promise<void> {
  const bq = createClient();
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
  const sortIfUnordered = (list: string[]): string[] => order === "none" ? list.sort() : list;
  await eventually(async () =>
    assert.deepEqual(
      sortIfUnordered(await idsOn(bq, dlq)),
      sortIfUnordered(ids.filter((id) => id !== "m3")),
    )
  );
}
