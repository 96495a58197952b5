/**
 * Tests the `credentials` option (`connecting/` and `connection.ts` in `transports/redis/`). It is
 * either a fixed login, or a function that is called on every _dial_ (connection attempt).
 *
 * The last tests cover dead letters that exceed a server's size limit (`receiving/settler.ts`).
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
async function runOnNodes(ports: readonly number[], ...command: string[]): Promise<string> {
  const replies = await Promise.all(ports.map(async (port) => {
    const server = await RespClient.connect(port);
    return await server.text(...command).finally(() => server.close());
  }));
  return replies.join("\n");
}

function urlWithWrongLogin(): string {
  return withLogin(single().url, ["other", "old"]);
}

async function setPassword(ports: readonly number[], password: string): Promise<void> {
  await runOnNodes(ports, "ACL", "SETUSER", username, "reset", "on", "+@all", "~*", `>${password}`);
}

for (
  const { kind, broker } of [
    { kind: "one server", broker: single },
    { kind: "a cluster", broker: cluster },
  ]
) {
  test(
    `no message is lost if the password is rotated three times under load on ${kind}`,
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

        let isPublishing = true;
        const load = (async () => {
          for (let n = 0; isPublishing && errors.length === 0; n++) {
            await bq.publish(URN, { n }).then(
              () => confirmed.push(n),
              (error) => {
                // A publish may be in flight when the test kills its connection.
                if (!(error instanceof PublishUncertainError)) errors.push(error);
              },
            );
          }
        })();
        const assertMakesProgress = async (): Promise<void> => {
          const before = handled.size;
          await eventually(() => handled.size > before + 50 || errors.length > 0);
          assert.deepEqual(errors, []);
        };

        try {
          await assertMakesProgress();
          for (const newPassword of ["secret-1", "secret-2", "secret-3"]) {
            await setPassword(ports, newPassword);
            const before = dials;
            // The secret store lags behind the server, so the server refuses some dials.
            await runOnNodes(ports, "CLIENT", "KILL", "USER", username);
            await eventually(() => dials >= before + 3);
            password = newPassword;
            await assertMakesProgress();
          }
        } finally {
          isPublishing = false;
          await load;
        }

        await eventually(() => confirmed.every((n) => handled.has(n)));
        // The blocking connection has logged in with the new password too.
        await eventually(async () =>
          /cmd=blpop user=rotating/.test(await runOnNodes(ports, "CLIENT", "LIST"))
        );
        assert.deepEqual(errors, []);
      }),
    { ignore, timeoutMs: 120_000 },
  );
}

test(
  "`credentials` overrides the login in the URL",
  () =>
    new QueueFixture().run(async (fixture) => {
      await setPassword(single().ports, "right");
      const url = urlWithWrongLogin();
      await fixture.opened(redis({ url, credentials: { username, password: "right" } }));
    }),
  { ignore },
);

test(
  "open() rejects with a fatal error if the first login is refused",
  () =>
    new QueueFixture().run(async (fixture) => {
      await setPassword(single().ports, "right");
      const url = urlWithWrongLogin();
      await assert.rejects(
        fixture.opened(redis({ url, credentials: () => ({ username, password: "wrong" }) })),
        { code: "connection", fatal: true, message: /WRONGPASS/ },
      );
    }),
  { ignore },
);

test(
  "open() rejects with a non-fatal error if the `credentials` function fails",
  () =>
    new QueueFixture().run(async (fixture) => {
      const url = urlWithWrongLogin();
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
      const receiveError = () => subscription.receive(1, 0).then(() => undefined, (error) => error);
      const refuseLoginAndAssertNotFatal = async () => {
        await setPassword(ports, "not yet loaded");
        await runOnNodes(ports, "CLIENT", "KILL", "USER", username);
        await eventually(async () => /WRONGPASS/.test((await receiveError())?.message));
        assert.equal((await receiveError()).fatal, false);
      };

      // The server refuses the login, and then accepts it again.
      await refuseLoginAndAssertNotFatal();
      await setPassword(ports, "right");
      await eventually(async () => await receiveError() === undefined);

      // The successful login reset the 30 s, so a later refusal is not fatal at first.
      aheadMs += 30_000;
      await refuseLoginAndAssertNotFatal();

      // This refusal lasts for 30 s.
      aheadMs += 30_000;
      await eventually(async () => (await receiveError()).fatal);
    }),
  { ignore },
);

// Each body fits within the limit, but its dead-letter record is about a third larger.
const SIZE_LIMITS = [
  { limit: "proto-max-bulk-len", size: "1mb", bodyBytes: 800_000 },
  { limit: "client-query-buffer-limit", size: "2mb", bodyBytes: 1_800_000 },
];
for (const { limit, size, bodyBytes } of SIZE_LIMITS) {
  test(
    `if a dead-letter record exceeds ${limit}, the original body is dead-lettered instead`,
    () =>
      new QueueFixture().run(async (fixture) => {
        const { url, ports } = single();
        await runOnNodes(ports, "CONFIG", "SET", limit, size);
        fixture.onClose(() => runOnNodes(ports, "CONFIG", "SET", limit, "512mb"));
        const { bq, seen } = fixture.clientOn(redis(url), { deadLetter: true });
        // This body is poison and is not UTF-8, so its record contains it in base64.
        const body = new Uint8Array(bodyBytes).fill(0xff);
        await bq.publishRaw(fixture.queue, body);
        void bq.run();
        await seen.waitFor(() => seen.of("deadLettered").length === 1);
        assert.deepEqual(seen.of("warning").map(({ code }) => code).at(-1), "tooLarge");
        assert.deepEqual(seen.of("disconnected"), []);
        const [record] = await Array.fromAsync(bq.peek(fixture.dead));
        assert.ok(
          Buffer.from(body).equals(record!.body),
          `the dead letter (${
            record!.body.length
          } bytes) differs from the body (${bodyBytes} bytes)`,
        );
      }),
    { ignore },
  );
}
