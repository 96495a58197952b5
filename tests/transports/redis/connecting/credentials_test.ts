/**
 * The option `credentials`: fixed, or a function that every dial calls.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { PublishUncertainError, systemClock } from "@bq/core/transport";
import { redis } from "@bq/redis";
import {
  absentRedis,
  brokerOfFile,
  RespClient,
  startRedis,
  withLogin,
} from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { freshQueue, QueueFixture } from "../../../fixtures/queue_fixture.ts";

const URN = "urn:babel:orders:created";
const username = "rotating";
const ignore = await absentRedis({ own: true });
const single = brokerOfFile(ignore, () => startRedis({ own: true }));
const cluster = brokerOfFile(ignore, () => startRedis({ own: true, cluster: true }));

/** Runs a command on each of the nodes, and returns the replies as one text. */
async function onNodes(ports: readonly number[], ...command: string[]): Promise<string> {
  const replies = await Promise.all(ports.map(async (port) => {
    const server = await RespClient.connect(port);
    return await server.text(...command).finally(() => server.close());
  }));
  return replies.join("\n");
}

async function setPassword(ports: readonly number[], password: string): Promise<void> {
  await onNodes(ports, "ACL", "SETUSER", username, "reset", "on", "+@all", "~*", `>${password}`);
}

for (const [kind, broker] of [["one server", single], ["a cluster", cluster]] as const) {
  test(
    `a password is rotated three times under load and no message is lost, ${kind}`,
    () =>
      new QueueFixture(`{${freshQueue()}}`).run(async (fixture) => {
        const { url, ports } = broker();
        let password = "secret-0";
        let dials = 0;
        await setPassword(ports, password);
        const { bq } = fixture.clientOn(
          redis({
            ...(broker === cluster ? { cluster: [url] } : { url }),
            layout: "zset",
            retryAfterMs: 2_000,
            credentials: () => {
              dials++;
              return Promise.resolve({ username, password });
            },
          }),
          { maxAttempts: 100 },
        );
        const handled = new Set<unknown>();
        const confirmed: number[] = [];
        const errors: unknown[] = [];
        bq.handle(URN, ({ n }) => void handled.add(n));
        await bq.connect();
        bq.run({ concurrency: 8 }).catch((error) => errors.push(error));
        let publishing = true;
        const load = (async () => {
          for (let n = 0; publishing && errors.length === 0; n++) {
            await bq.publish(URN, { n }).then(
              () => confirmed.push(n),
              (error) => error instanceof PublishUncertainError || errors.push(error),
            );
          }
        })();
        const progress = async (): Promise<void> => {
          const before = handled.size;
          await eventually(() => handled.size > before + 50 || errors.length > 0);
          assert.deepEqual(errors, []);
        };
        try {
          await progress();
          for (const next of ["secret-1", "secret-2", "secret-3"]) {
            await setPassword(ports, next);
            const before = dials;
            // The secret store lags behind the server, so the server refuses some dials.
            await onNodes(ports, "CLIENT", "KILL", "USER", username);
            await eventually(() => dials >= before + 3);
            password = next;
            await progress();
          }
        } finally {
          publishing = false;
          await load;
        }
        await eventually(() => confirmed.every((n) => handled.has(n)));
        // The blocking connection has logged in with the new password too.
        await eventually(async () =>
          /cmd=blpop user=rotating/.test(await onNodes(ports, "CLIENT", "LIST"))
        );
        assert.deepEqual(errors, []);
      }),
    { ignore, timeoutMs: 120_000 },
  );
}

test(
  "credentials override the URL, and a refused first login is fatal",
  () =>
    new QueueFixture().run(async (fixture) => {
      await setPassword(single().ports, "right");
      const url = withLogin(single().url, ["other", "old"]);
      await fixture.opened(redis({ url, credentials: { username, password: "right" } }));
      await assert.rejects(
        fixture.opened(redis({ url, credentials: () => ({ username, password: "wrong" }) })),
        { code: "connection", fatal: true, message: /WRONGPASS/ },
      );
      await assert.rejects(
        fixture.opened(
          redis({ url, credentials: () => Promise.reject(new Error("vault is down")) }),
        ),
        {
          code: "connection",
          fatal: false,
          message: /'credentials' function failed: vault is down/,
        },
      );
    }),
  { ignore },
);

test(
  "a login that is refused on reconnects is fatal only after 30 s",
  () =>
    new QueueFixture().run(async (fixture) => {
      const { url, ports } = single();
      await setPassword(ports, "right");
      let aheadMs = 0;
      const clock = { ...systemClock, elapsed: () => systemClock.elapsed() + aheadMs };
      const transport = redis({ url, credentials: { username, password: "right" } });
      const subscription = await fixture.subscribe(await fixture.opened(transport, { clock }));
      const failure = () => subscription.receive(1, 0).then(() => undefined, (error) => error);
      const refuse = async () => {
        await setPassword(ports, "not yet loaded");
        await onNodes(ports, "CLIENT", "KILL", "USER", username);
        await eventually(async () => /WRONGPASS/.test((await failure())?.message));
        assert.equal((await failure()).fatal, false);
      };
      await refuse();
      await setPassword(ports, "right");
      await eventually(async () => await failure() === undefined);
      aheadMs += 30_000;
      await refuse();
      aheadMs += 30_000;
      await eventually(async () => (await failure()).fatal);
    }),
  { ignore },
);

const LIMITS = [["proto-max-bulk-len", "1mb", 800_000], [
  "client-query-buffer-limit",
  "2mb",
  1_800_000,
]] as const;
for (const [limit, size, bytes] of LIMITS) {
  test(
    `a record beyond ${limit} leaves the unchanged bytes in the dead-letter queue`,
    () =>
      new QueueFixture().run(async (fixture) => {
        const { url, ports } = single();
        await onNodes(ports, "CONFIG", "SET", limit, size);
        fixture.onClose(() => onNodes(ports, "CONFIG", "SET", limit, "512mb"));
        const { bq, seen } = fixture.clientOn(redis(url), { deadLetter: true });
        // The record of a poison message holds it in base64.
        const body = new Uint8Array(bytes).fill(0xff);
        await bq.publishRaw(fixture.queue, body);
        void bq.run();
        await seen.waitFor(() => seen.of("deadLettered").length === 1);
        assert.deepEqual(seen.of("warning").map(({ code }) => code).at(-1), "tooLarge");
        assert.deepEqual(seen.of("disconnected"), []);
        const [record] = await Array.fromAsync(bq.peek(fixture.dead));
        assert.ok(Buffer.from(body).equals(record!.body));
      }),
    { ignore },
  );
}
