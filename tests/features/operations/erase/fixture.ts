/**
 * Creates clients for the tests of `planErase`. The clients of one test share their queues and a
 * companion store, whose calls the test can make fail. A customer's data contains their `secret`.
 *
 * @module
 */

import { BabelQueue, type BabelQueueOptions, NonRetriableError } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import {
  type EraseOptions,
  type ErasureReport,
  planErase,
  planSendTimers,
  search,
  stats,
} from "@bq/core/operations";
import type { Transport } from "@bq/core/transport";
import { text } from "../../../fixtures/bytes.ts";

export const MAIL = "urn:babel:mail:send";
export const JOB = "urn:babel:exports:build";
export const HOUR = 3_600_000;
export const WHERE = "data.customer:4711";

export const secret = (customer: number): string => `secret-${customer}-end`;

export interface Client {
  readonly bq: BabelQueue;
  readonly jobs: Jobs;
}

export interface Fixture extends Client {
  readonly store: MemoryCompanionStore;
  /** Replaces each call of the store. `call` makes the real one. */
  intercept: ((call: () => unknown, method: string) => unknown) | undefined;
  client(options?: BabelQueueOptions): Client;
  /** Plans and applies an erasure with a new client. The default is to erase customer 4711. */
  erase(options?: Partial<EraseOptions>): Promise<ErasureReport>;
  /** Returns the entries of the store and the messages on the broker that contain `needle`. */
  find(needle: string): Promise<string[]>;
}

/** Runs `work`, and then closes all clients. Each call of `transport` must reach the same queues. */
export async function withClients(
  transport: () => Transport,
  work: (fixture: Fixture) => Promise<void>,
): Promise<void> {
  const store = new MemoryCompanionStore();
  const companion = defineCompanion(
    new Proxy(store, {
      get(_, name: keyof MemoryCompanionStore): unknown {
        const member = store[name];
        if (typeof member !== "function") return member;
        return (...args: unknown[]) => {
          const call = (): unknown => Reflect.apply(member, store, args);
          return fixture.intercept ? fixture.intercept(call, name) : call();
        };
      },
    }),
  );
  const clients: BabelQueue[] = [];
  const client = (options?: BabelQueueOptions): Client => {
    const bq = new BabelQueue(transport(), {
      companion,
      deadLetter: true,
      onEvent() {},
      ...options,
    });
    clients.push(bq);
    return { bq, jobs: new Jobs(bq) };
  };
  const fixture: Fixture = {
    ...client(),
    store,
    intercept: undefined,
    client,
    async erase(options) {
      const { bq } = client();
      try {
        return await (await planErase(bq, { where: WHERE, outbox: false, ...options })).apply();
      } finally {
        await bq.close();
      }
    },
    async find(needle) {
      const lines: string[] = [];
      for (const queue of await store.queues()) {
        for (const { data } of await store.list(queue, { max: 10_000 })) lines.push(text(data));
      }
      for (const { queue, deadLetterQueue } of await stats(fixture.bq)) {
        for (const name of [queue, deadLetterQueue]) {
          for await (const { body } of search(fixture.bq, name)) lines.push(text(body));
        }
      }
      return lines.filter((line) => line.includes(needle)).sort();
    },
  };
  try {
    await work(fixture);
  } finally {
    fixture.intercept = undefined;
    await Promise.all(clients.map((bq) => bq.close()));
  }
}

/** Runs the messages on `work`. One whose data has `fails` becomes a dead letter. */
export async function runWork({ client }: Fixture): Promise<void> {
  const { bq, jobs } = client({ queue: "work" });
  const handler = ({ fails, note }: Record<string, unknown>): unknown => {
    if (fails) throw new NonRetriableError(`no account for ${note}`);
    return note;
  };
  jobs.handle(JOB, handler);
  bq.handle(MAIL, (data) => void handler(data));
  await bq.consume({ waitMs: 0 });
  await bq.close();
}

/**
 * Gives a customer a message, a timer, a schedule, a dead letter, a waiting and a failed job, and a
 * parent with a done, a failed and a waiting part. The parts lack the customer's id.
 */
export async function publishEverything(fixture: Fixture, customer: number): Promise<void> {
  const { bq, jobs } = fixture.client();
  const note = secret(customer);
  const data = { customer, note };
  await bq.publish(MAIL, data, { queue: "mail" });
  await bq.publish(MAIL, data, { queue: "mail", delayMs: HOUR, cancelable: true });
  await bq.schedule(`digest-${customer}`, { everyMs: 24 * HOUR }, MAIL, data, { queue: "digests" });
  await bq.publish(MAIL, { ...data, fails: true }, { queue: "work" });
  await jobs.publish(JOB, data, { queue: "exports", messageId: `waiting-${customer}` });
  await jobs.publish(JOB, { ...data, fails: true }, { queue: "work" });
  const after = [
    { message: JOB, queue: "work", data: { note } },
    { message: JOB, queue: "work", data: { note, fails: true } },
    { message: JOB, queue: "photos", data: { note } },
  ];
  await jobs.publish(JOB, data, { queue: "albums", messageId: `album-${customer}`, after });
  // A part waits as a timer until a worker of its queue sends it to the broker.
  await (await planSendTimers(bq, "photos")).apply();
  await bq.close();
  await runWork(fixture);
}

/** Returns each gap as `reason place`. */
export function gapsOf({ gaps }: Pick<ErasureReport, "gaps">): string[] {
  return gaps.map(({ reason, place }) => `${reason} ${place}`);
}
