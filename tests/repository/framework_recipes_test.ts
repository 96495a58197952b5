/**
 * Runs the samples in `docs/guides/recipes.md` for BullMQ, Hono, `deno serve` and the progress bar
 * on a real Redis, and the examples that use the same code. Each test follows one job or
 * request; `recipe_disturbances_test.ts` sends many.
 *
 * With `publishDuringShutdown`, the program sends itself SIGTERM in the middle of a job or a
 * request, which then publishes. The publish fails if the recipe has already closed the client.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { once } from "node:events";
import { Agent, type ClientRequest, request } from "node:http";
import { Queue } from "bullmq";
import { absentRedis } from "../fixtures/brokers/mod.ts";
import { type Proxy, startProxy } from "../fixtures/brokers/proxy.ts";
import {
  absentPlatforms,
  eventually,
  IS_SHORT_RUN,
  test,
  testedPlatforms,
} from "../fixtures/harness.ts";
import {
  FORWARDER_RECIPE,
  HONO_RECIPE,
  type Host,
  PROGRESS_RECIPE,
  recipe,
  type Site,
  withSite,
} from "./recipe_harness.ts";

const ignore = await absentRedis({ own: true }) || absentPlatforms("node", "bun");

const SETUP = `
import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";
const bq = new BabelQueue(redis(url), { onEvent() {} });
async function publishDuringShutdown() {
  await bq.publish("urn:babel:test:before", {}, { queue: "log" });
  await new Promise((resolve) => {
    Deno.addSignalListener("SIGTERM", resolve);
    Deno.kill(Deno.pid, "SIGTERM");
  });
  // Slow work, which gives a wrong recipe the time to close the client.
  await new Promise((resolve) => setTimeout(resolve, 300));
  await bq.publish("urn:babel:test:after", {}, { queue: "log" });
  console.log("published");
}
`;

const HONO_APP = `
import { Hono } from "hono";
const app = new Hono().get("/", (c) => publishDuringShutdown().then(() => c.text("ok")));
`;

test("the BullMQ recipe finishes a running job on SIGTERM, and exits", async () => {
  const program = `
    import { Queue } from "bullmq";
    const queue = new Queue("mail", { connection: { url } });
    await queue.add("welcome", { to: "ada" });
    await queue.close();
    const send = publishDuringShutdown;
    bq.handle("urn:babel:orders:created", () => {});
    ${recipe("A BullMQ worker")}`;
  assert.equal(await outputOf(program), "published\n");
}, { ignore });

test("the forwarders keep a message's id, trace id and data in both directions", async () => {
  const envelope = {
    job: "urn:babel:mail:welcome",
    trace_id: crypto.randomUUID(),
    data: { to: "ada" },
    meta: { id: crypto.randomUUID(), queue: "orders", lang: "node", schema_version: 1 },
    attempts: 0,
  };
  // The job goes from BullMQ's queue "orders" through our worker to BullMQ's queue "mail".
  const program = `${FORWARDER_RECIPE}
    const envelope = ${JSON.stringify(envelope)};
    const orders = new Queue("orders", { connection });
    await orders.add(envelope.job, envelope);
    const arrived = Promise.withResolvers();
    const mail = new Worker("mail", async (job) => arrived.resolve(job), { connection });
    const running = bq.run();
    const { name, data } = await arrived.promise;
    console.log(JSON.stringify({ name, data }));
    await Promise.all([bq.close(), running]);
    for (const each of [orders, mail, inbound, outbound]) await each.close();`;
  const { name, data: forwarded } = JSON.parse(await outputOf(program));
  assert.equal(name, envelope.job);
  assert.equal(forwarded.job, envelope.job);
  assert.equal(forwarded.meta.id, envelope.meta.id);
  assert.equal(forwarded.trace_id, envelope.trace_id);
  assert.deepEqual(forwarded.data, envelope.data);
}, { ignore });

test(
  "the forwarders keep the id of a duplicate, so that its receiver can recognise it",
  async () => {
    const meta = { id: crypto.randomUUID() };
    const program = `${FORWARDER_RECIPE}
    const envelope = { job: "urn:babel:mail:welcome", data: {}, meta: ${JSON.stringify(meta)} };
    const orders = new Queue("orders", { connection });
    await orders.addBulk([1, 2].map(() => ({ name: envelope.job, data: envelope })));
    await bq.consume({ maxMessages: 2, waitMs: 30_000 });
    console.log(JSON.stringify((await outbound.getJobs()).map(({ data }) => data.meta.id)));
    for (const each of [bq, orders, inbound, outbound]) await each.close();`;
    assert.deepEqual(JSON.parse(await outputOf(program)), [meta.id, meta.id]);
  },
  { ignore },
);

/** Waits for the first inbound job to finish, and prints its state and the ids in our queue. */
const PRINT_OUTCOME = `
const state = await new Promise((resolve) => {
  for (const name of ["completed", "failed"]) inbound.on(name, () => resolve(name));
});
const ids = [];
for await (const { body } of bq.peek("default")) {
  ids.push(JSON.parse(new TextDecoder().decode(body)).meta.id);
}
console.log(JSON.stringify({ state, ids }));
for (const each of [bq, inbound, outbound]) await each.close();
`;

/** Far longer than a command without a message, so that the proxy can recognise the publish. */
const LONG_TEXT = "x".repeat(2_000);

const UNCERTAIN_PUBLISHES = [
  {
    what: "Redis never receives",
    copies: 1,
    async interrupt(proxy: Proxy): Promise<void> {
      proxy.stall();
      await eventually(() => assert.ok(proxy.bufferedBytes > LONG_TEXT.length, "no publish"));
      proxy.refuse();
      proxy.resume();
    },
  },
  {
    what: "Redis stores without a reply",
    copies: 2,
    interrupt: (proxy: Proxy): Promise<void> =>
      proxy.cutAnswer({ request: (bytes) => bytes.length > LONG_TEXT.length }),
  },
];

for (const { what, copies, interrupt } of UNCERTAIN_PUBLISHES) {
  test(
    `the forwarder repeats a publish that ${what}, for a job with one attempt`,
    () =>
      withSite({ broker: true }, async (site) => {
        // Only our client connects through the proxy, and it does so before the fault.
        const proxy = await startProxy(site.broker.port);
        const orders = new Queue("orders", { connection: { url: site.broker.url } });
        try {
          const setup = SETUP.replace("redis(url)", `redis("redis://127.0.0.1:${proxy.port}")`);
          const program = site.start(`${setup}${FORWARDER_RECIPE}
            await bq.publish("urn:babel:test:before", {}, { queue: "log" });
            console.log("connected");
            ${PRINT_OUTCOME}`);
          await program.prints("connected");

          const meta = { id: crypto.randomUUID() };
          const envelope = { job: "urn:babel:mail:welcome", data: { text: LONG_TEXT }, meta };
          await Promise.all([interrupt(proxy), orders.add(envelope.job, envelope)]);

          const outcome = JSON.parse((await program.assertExits(0)).replace("connected", ""));
          assert.deepEqual(outcome, { state: "completed", ids: Array(copies).fill(meta.id) });
          assert.match(program.output, /forwarded again: PublishUncertainError/);
        } finally {
          await Promise.all([orders.close(), proxy.close()]);
        }
      }),
    { ignore, lingers: true },
  );
}

test("the forwarder fails a job that has no URN, instead of repeating it", async () => {
  const program = `${FORWARDER_RECIPE}
    const orders = new Queue("orders", { connection });
    const added = orders.add("job", { data: {}, meta: {} });
    ${PRINT_OUTCOME}
    await added;
    await orders.close();`;
  assert.deepEqual(JSON.parse(await outputOf(program)), { state: "failed", ids: [] });
}, { ignore });

const HONO_WORKER = `bq.handle("urn:babel:orders:created", () => {}); ${HONO_RECIPE}`;

test(
  "the Hono recipe answers a request in progress on SIGTERM, and exits",
  () => assertAnswersDuringShutdown(HONO_APP + HONO_WORKER, "deno"),
  { ignore },
);

test(
  "the deno serve recipe answers a request in progress on SIGTERM, and exits",
  () => assertAnswersDuringShutdown(HONO_APP + recipe("Stop `deno serve`"), "deno serve"),
  { ignore },
);

for (const platform of testedPlatforms(["node", "bun", "deno"])) {
  test(
    `the Hono recipe waits for a slow request until a second Ctrl-C, on ${platform}`,
    () =>
      withSite({ broker: true }, async (site) => {
        // The slow request outlasts the recipe's timer, and in the long run also a deadline of 5 s.
        // The endless request never finishes.
        const slowMs = IS_SHORT_RUN ? 2_500 : 7_000;
        const app = `
        import { Hono } from "hono";
        const app = new Hono().get("/", (c) => c.text("ok")).get("/:name", async (c) => {
          const name = c.req.param("name");
          console.log(name + " request");
          await new Promise((resolve) => name === "slow" && setTimeout(resolve, ${slowMs}));
          return c.text("finished");
        });`;
        const program = site.start(SETUP + app + HONO_WORKER, platform);
        await get(site);
        const [slow, endless] = ["slow", "endless"].map((name) =>
          fetch(`${site.origin}/${name}`).then((response) => response.text()).catch(() => "cut")
        );
        await program.prints("slow request");
        await program.prints("endless request");

        program.signal("SIGINT");
        assert.equal(await slow, "finished");

        program.signal("SIGINT");
        assert.equal(await endless, "cut");
        await program.assertExits(0);
      }),
    { ignore },
  );
}

for (const platform of testedPlatforms(["bun", "deno"])) {
  test(
    `examples/shop closes a busy keep-alive connection after SIGTERM, on ${platform}`,
    () =>
      withSite({}, async (site) => {
        const program = site.startFile("examples/shop/main.ts", platform);
        await program.prints("API on");
        const agent = new Agent({ keepAlive: true, maxSockets: 1 });
        const order = (): ClientRequest =>
          request(`${site.origin}/orders`, {
            agent,
            method: "POST",
            headers: { expect: "100-continue" },
          });
        const finish = async (pending: ClientRequest) => {
          pending.end(
            JSON.stringify({ item: "lamp", email: "ada@example.com", address: "1 Main St" }),
          );
          const [response] = await once(pending, "response");
          await once(response.resume(), "end");
          return { status: response.statusCode, connection: response.headers.connection };
        };
        try {
          // The first request is waiting for its body when the server stops listening.
          const first = order();
          await once(first, "continue");
          program.signal("SIGTERM");
          await eventually(() =>
            assert.rejects(fetch(site.origin).then((answer) => answer.text()))
          );
          assert.equal((await finish(first)).status, 201);

          // The shop may also close the connection between the two requests.
          const second = await finish(order()).catch(() => undefined);
          if (second) assert.deepEqual(second, { status: 201, connection: "close" });
          await program.assertExits(0);
        } finally {
          agent.destroy();
        }
      }),
    { ignore, lingers: true },
  );
}

for (const signal of ["SIGINT", "SIGTERM"] as const) {
  test(`examples/jobs/export.ts exits on ${signal} while a page follows a job`, () =>
    withSite({}, async (site) => {
      const program = site.startFile("examples/jobs/export.ts", "deno serve");
      await get(site);
      const { id } = await (await fetch(`${site.origin}/exports`, { method: "POST" })).json();
      const events = await fetch(`${site.origin}/exports/${id}`);
      program.signal(signal);
      await events.text();
      await program.assertExits(0);
    }));
}

/** The worker runs the export only when the test has sent a request to "/work". */
const PROGRESS_SERVER = `${SETUP.replace("onEvent", "companion: true, onEvent")}
${PROGRESS_RECIPE}
jobs.handle("urn:babel:users:export", () => "7.csv");
app.get("/", (c) => c.text("ok")).get("/work", (c) => (void bq.run(), c.text("ok")));
export default app;
${recipe("Stop `deno serve`").replace("export default", "void")}`;

for (const when of ["before", "during"]) {
  test(
    `the progress bar recipe ends with the result if the page connects ${when} an outage`,
    () =>
      withSite({ broker: true }, async (site) => {
        const program = site.start(PROGRESS_SERVER, "deno serve");
        await get(site);
        const { id } = await (await fetch(`${site.origin}/exports`, { method: "POST" })).json();

        // During the outage, the response starts only when `jobs.status` has given up.
        if (when === "during") await site.broker.kill();
        const response = await fetch(`${site.origin}/exports/${id}`);
        const events = response.text().catch(String);
        assert.equal(response.status, 200);
        await site.broker.restart();
        await get(site, "/work");

        const { state, result } = JSON.parse((await events).match(/(?<=^data: ).*/gm)!.at(-1)!);
        assert.deepEqual({ state, result }, { state: "done", result: "7.csv" });
        program.signal("SIGTERM");
        await program.assertExits(0);
      }),
    { ignore },
  );
}

/** Returns the response's text, once the server is listening. */
function get({ origin }: Site, path: string = "/"): Promise<string> {
  return eventually(async () => await (await fetch(origin + path)).text());
}

function assertAnswersDuringShutdown(program: string, host: Host): Promise<void> {
  return withSite({ broker: true }, async (site) => {
    const server = site.start(SETUP + program, host);
    assert.equal(await get(site), "ok");
    assert.equal(await server.assertExits(0), "published\n");
  });
}

/** Runs a program with its own Redis, asserts that it exits with 0, and returns its output. */
function outputOf(program: string): Promise<string> {
  return withSite({ broker: true }, (site) => site.start(SETUP + program).assertExits(0));
}
