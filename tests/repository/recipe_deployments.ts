/**
 * Completes each worker and server of `docs/guides/recipes.md` to a program that a user could
 * deploy, for `recipe_disturbances_test.ts`.
 *
 * Each message has a _serial_ number. A program prints "serial 7" when it has done the work for
 * message 7, unless that work leaves a record that the test can read.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import { Queue } from "bullmq";
import {
  FORWARDER_RECIPE,
  HONO_RECIPE,
  type Host,
  recipe,
  type Site,
  SWEEP_RECIPE,
  TRANSACTION_RECIPE,
} from "./recipe_harness.ts";

/** The test's access to a deployed program. */
export interface Outside {
  readonly site: Site;
  /** A client on the site's Redis. */
  readonly bq: BabelQueue;
}

/** A recipe as a complete program, and how to give it work. */
export interface Deployment {
  readonly name: string;
  readonly code: string;
  /** The short run uses only the first host. */
  readonly hosts: readonly Host[];
  /** The queues that the program reads. Their dead-letter queues must stay empty. */
  readonly queues: readonly string[];
  /** True if the program answers `send` itself, over HTTP. */
  readonly isServer?: boolean;
  /** True if the recipe promises to do the work once, even for a message that arrives twice. */
  readonly isExactlyOnce?: boolean;
  /** True if the program first migrates its database, and so cannot start without it. */
  readonly migrates?: boolean;
  /** Creates the application's tables. */
  readonly schema?: string;
  /** Sends one message. Rejects unless the message was accepted. */
  send(serial: number, outside: Outside): Promise<unknown>;
  /** Reads the serials of the finished work, if the program does not print them. */
  readSerials?(outside: Outside): Promise<number[]>;
}

/** A server has accepted a request, and answered it with an error. */
export class ErrorResponse extends Error {}

/** The namespaces avoid a clash with a recipe's own imports. */
const PRELUDE = `
import * as core from "@bq/core";
import * as processes from "@bq/core/process";
import * as brokers from "@bq/redis";
// A killed broker can reserve a message without replying. The default lease of 90 s would hold that
// message for longer than the test waits for a recovery.
const transport = brokers.redis(url, { retryAfterMs: 30_000 });
// The work outlasts the gap between two messages, so that a disturbance finds some in progress.
async function work(serial) {
  await new Promise((resolve) => setTimeout(resolve, 50));
  console.log("serial " + serial);
}
console.log("program loaded");
`;

/** The client that the page's introduction asks for. */
const CLIENT = `${PRELUDE}
const bq = new core.BabelQueue(transport, {
  companion: true,
  concurrency: 10,
});
`;

/**
 * Returns a BullMQ recipe whose workers look for stalled jobs every 5 s. At the default of 30 s, a
 * job that a restart interrupts can take 90 s to return, which is longer than the test waits.
 */
function bullmqRecipe(code: string): string {
  return `
    class WatchfulWorker extends Worker {
      constructor(name, processor, options) {
        super(name, processor, { ...options, stalledInterval: 5_000 });
      }
    }
    ${code.replaceAll("new Worker(", "new WatchfulWorker(")}`;
}

const ORDER = "urn:babel:orders:created";

/** Publishes an order at the end of each request, which fails if the client has been closed. */
const APP = `
import { Hono } from "hono";
const app = new Hono().post("/:serial", async (c) => {
  // Longer than a handler, so that a request is in progress when the last handler finishes.
  await new Promise((resolve) => setTimeout(resolve, 90));
  return c.text(await bq.publish("${ORDER}", { order_id: Number(c.req.param("serial")) }));
});
`;

export const DEPLOYMENTS: readonly Deployment[] = [
  {
    name: "transaction",
    code: `${CLIENT}${TRANSACTION_RECIPE}
      await processes.runWorker(bq, { services: [relay] }).finally(() => pool.end());`,
    hosts: ["node"],
    queues: ["default"],
    isExactlyOnce: true,
    migrates: true,
    schema: "CREATE TABLE invoices (order_id integer NOT NULL)",
    async send(serial, { bq }) {
      const order = { message: ORDER, data: { order_id: serial }, messageId: `order-${serial}` };
      await bq.publishMany([order, order]);
    },
    // An order is finished when it has an invoice, and the relay has published its mail.
    async readSerials({ site, bq }) {
      const mailed = await peekOrders(bq, "mail");
      const invoices = await site.query("TABLE invoices");
      return invoices.map(({ order_id }) => order_id).filter((id) => mailed.includes(id));
    },
  },
  {
    name: "schedule sweep",
    code: `${CLIENT}${SWEEP_RECIPE}
      import * as feature from "@bq/core/jobs";
      const jobs = new feature.Jobs(bq);
      jobs.handle("urn:babel:reports:send", ({ customer }) => work(customer));
      await startSweep(bq, jobs, 200);
      await processes.runWorker(bq).finally(() => db.end());`,
    hosts: ["node"],
    queues: ["default", "sweeps"],
    schema: /MIGRATION = `([^`]*)`/.exec(SWEEP_RECIPE)![1]!,
    // The rule is due now, and then not for centuries.
    send: (serial, { site }) =>
      site.query(`INSERT INTO report_rules (customer, cron, zone, due_at)
        VALUES ('${serial}', '2998-01-01T00:00:00', 'UTC', now())`),
  },
  {
    name: "BullMQ",
    code: `${CLIENT} const send = work; bq.handle("${ORDER}", ({ order_id }) => work(order_id));
      ${bullmqRecipe(recipe("A BullMQ worker"))}`,
    hosts: ["node"],
    queues: ["default"],
    send: (serial, { site, bq }) =>
      serial % 2 === 0
        ? bq.publish(ORDER, { order_id: serial })
        : addJob(site, "mail", { to: serial }),
  },
  {
    // A job goes from BullMQ's queue "orders" through our worker to BullMQ's queue "mail".
    // It has only one attempt, so the recipe must repeat a publish that a restart interrupts.
    name: "forwarder",
    code: `${CLIENT}${bullmqRecipe(FORWARDER_RECIPE)}
      import { once } from "node:events";
      const options = { connection, concurrency: 10 };
      const mail = new WatchfulWorker("mail", (job) => work(job.data.data.to), options);
      async function run({ signal }) {
        if (!signal.aborted) await once(signal, "abort");
        for (const each of [inbound, outbound, mail]) await each.close();
      }
      await processes.runWorker(bq, { services: [{ run }] });`,
    hosts: ["node"],
    queues: ["default"],
    send: (serial, { site }) =>
      addJob(site, "orders", {
        job: "urn:babel:mail:welcome",
        trace_id: crypto.randomUUID(),
        data: { to: serial },
        meta: { id: crypto.randomUUID() },
      }),
  },
  {
    name: "Hono",
    code: `${CLIENT}${APP} bq.handle("${ORDER}", ({ order_id }) => work(order_id));
      ${HONO_RECIPE}`,
    hosts: ["node", "bun", "deno"],
    queues: ["default"],
    isServer: true,
    send: post,
  },
  {
    name: "deno serve",
    code: CLIENT + APP + recipe("Stop `deno serve`"),
    hosts: ["deno serve"],
    queues: [],
    isServer: true,
    send: post,
    readSerials: ({ bq }) => peekOrders(bq, "default"),
  },
];

/** `fetch` keeps its connection alive, as a proxy does. */
async function post(serial: number, { site }: Outside): Promise<void> {
  const response = await fetch(`${site.origin}/${serial}`, { method: "POST" });
  const text = await response.text();
  if (!response.ok) throw new ErrorResponse(`request ${serial}: ${response.status} ${text}`);
}

/** Adds a BullMQ job on a new connection, and rejects while Redis is down. */
async function addJob(site: Site, queueName: string, data: object): Promise<void> {
  const connection = { url: site.broker.url, retryStrategy: () => null };
  const queue = new Queue(queueName, { connection }).on("error", () => {});
  try {
    await queue.add("job", data);
  } finally {
    await queue.close();
  }
}

async function peekOrders(bq: BabelQueue, queue: string): Promise<number[]> {
  const ids: number[] = [];
  for await (const { body } of bq.peek(queue, { max: 10_000 })) {
    ids.push(JSON.parse(new TextDecoder().decode(body)).data.order_id);
  }
  return ids;
}
