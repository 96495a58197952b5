/**
 * Tests a function as the `credentials` option (`transports/artemis/connecting/dial.ts`). The
 * transport calls it for every connection attempt, so a password can be rotated while clients run.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { artemis, type ArtemisOptions } from "@bq/artemis";
import { BabelQueue, type BabelQueueEvent } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { freshQueue } from "../../../fixtures/queue_fixture.ts";
import {
  absentArtemis,
  brokerOfFile,
  startArtemis,
  startProxy,
} from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { openTransport } from "../harness.ts";

const ignore = await absentArtemis({ own: true });
const broker = brokerOfFile(ignore, () => startArtemis({ own: true }));

const ROTATIONS = 2;

/** A fake secret store. During a rotation, the test updates it later than the broker. */
class SecretStore {
  password = "";
  readCount = 0;
  readonly #secrets: string[] = [];

  /** Generates a password, and remembers it for `secretsIn`. Does not change `password`. */
  generate(): string {
    const secret = `secret-${crypto.randomUUID()}`;
    this.#secrets.push(secret);
    return secret;
  }

  /** Returns the generated passwords that appear in `text`. */
  secretsIn(text: string): readonly string[] {
    return this.#secrets.filter((secret) => text.includes(secret));
  }
}

test(
  "after a password rotation, busy clients reconnect, lose no message and leak no password",
  async () => {
    const { usersUrl = "", setPassword } = broker();
    const port = Number(new URL(usersUrl.replace("artemis:", "http:")).port);
    const proxy = await startProxy(port);
    const store = new SecretStore();
    const log: string[] = [];
    const events: BabelQueueEvent[] = [];
    const logError = (error: unknown): void => {
      for (let cause = error; cause instanceof Error; cause = cause.cause) {
        log.push(`${cause.message} ${cause.stack} ${JSON.stringify(cause)}`);
      }
    };
    const onEvent = (event: BabelQueueEvent): void => {
      events.push(event);
      log.push(JSON.stringify(event));
      if ("error" in event) logError(event.error);
    };
    const options: ArtemisOptions = {
      url: `artemis://127.0.0.1:${proxy.port}`,
      credentials: async () => {
        store.readCount++;
        // A secret store responds asynchronously.
        await systemClock.sleep(0);
        return { username: "test", password: store.password };
      },
    };
    const queue = freshQueue();
    store.password = store.generate();
    await setPassword!(store.password);

    // A worker and a publisher stay busy throughout the rotations.
    const worker = new BabelQueue(artemis(options), { queue, onEvent });
    const publisher = new BabelQueue(artemis(options), { queue, onEvent });
    const handled = new Set<unknown>();
    worker.handle(SAMPLE_URN, ({ n }) => void handled.add(n));
    const running = worker.run({ concurrency: 10 });
    running.catch(logError);
    const confirmed = new Set<number>();
    let isPublishing = true;
    const publishUntilStopped = async (): Promise<void> => {
      for (let n = 0; isPublishing; n++) {
        try {
          await publisher.publish(SAMPLE_URN, { n }, { timeoutMs: 5_000 });
          confirmed.add(n);
        } catch (error) {
          logError(error);
        }
        // Limits the publish rate.
        await systemClock.sleep(2);
      }
    };
    const publishing = publishUntilStopped();
    const countUnhandled = (): number => [...confirmed].filter((n) => !handled.has(n)).length;

    for (let rotation = 0; rotation < ROTATIONS; rotation++) {
      const oldPassword = store.password;
      const confirmedAtStart = confirmed.size;
      await eventually(() =>
        confirmed.size > confirmedAtStart + 50 && handled.size > confirmedAtStart
      );

      // Change the password on the broker only.
      const newPassword = store.generate();
      await setPassword!(newPassword);
      // The broker caches a login for 10 s, so wait until it refuses the old password.
      const staleOptions = {
        url: usersUrl.replace("test:test@", ""),
        credentials: { username: "test", password: oldPassword },
      };
      await eventually(async () => {
        const transport = await openTransport(staleOptions).catch((error) => void logError(error));
        await transport?.close();
        assert.equal(transport, undefined);
      }, { timeoutMs: 30_000 });

      const readsBeforeCut = store.readCount;
      proxy.cut();
      // A client that is refused with the old password reads the store again. Wait for four reads
      // in total, which is normally two per client.
      await eventually(() => store.readCount >= readsBeforeCut + 4, { timeoutMs: 30_000 });

      // The store gets the new password, and both clients resume.
      const confirmedAtOutage = confirmed.size;
      const handledAtOutage = handled.size;
      store.password = newPassword;
      await eventually(
        () => confirmed.size > confirmedAtOutage + 50 && handled.size > handledAtOutage + 50,
        { timeoutMs: 30_000 },
      );
    }

    isPublishing = false;
    await publishing;
    await eventually(() => countUnhandled() === 0, { timeoutMs: 30_000 });
    assert.equal(countUnhandled(), 0);
    await publisher.close();
    await worker.close();
    await running;
    await proxy.close();

    // Each rotation disconnects both clients.
    const disconnects = events.filter(({ type }) => type === "disconnected").length;
    assert.ok(disconnects >= 2 * ROTATIONS, `there were only ${disconnects} disconnects`);
    assert.ok(
      log.some((text) => text.includes("unauthorized-access")),
      "no event or error mentions 'unauthorized-access'",
    );
    assert.deepEqual(store.secretsIn(log.join("\n")), []);
  },
  { ignore, timeoutMs: 180_000 },
);

test(
  "if the credentials function never returns a valid password, run() fails fatally after 10 s",
  async () => {
    const url = broker().usersUrl!.replace("test:test@", "");
    let readCount = 0;
    const bq = new BabelQueue(
      artemis({
        url,
        credentials: () => ({ username: "test", password: `secret-${readCount++}` }),
      }),
      { queue: freshQueue(), onEvent: () => {} },
    );
    const startedMs = performance.now();
    await assert.rejects(bq.run(), (error: Error & { fatal?: boolean }) => {
      assert.equal(error.fatal, true, `${error}`);
      assert.match(
        error.message,
        /put the percent-encoded username and password in the URL .* option 'credentials'/,
      );
      assert.doesNotMatch(error.message, /secret/);
      return true;
    });
    const elapsedMs = performance.now() - startedMs;
    assert.ok(elapsedMs >= 10_000, `run() failed after only ${elapsedMs} ms`);
    assert.ok(
      readCount > 1,
      `the credentials were read ${readCount} times, but every dial should read them`,
    );
    await bq.close();
  },
  { ignore, timeoutMs: 60_000 },
);

test(
  "if the credentials function throws, open() rejects with a non-fatal error that gives the cause",
  async () => {
    const url = broker().usersUrl!.replace("test:test@", "");
    const credentials = (): never => {
      throw new Error("the store is down");
    };
    await assert.rejects(openTransport({ url, credentials }), {
      code: "connection",
      fatal: false,
      message: "Cannot connect: the 'credentials' function failed: the store is down",
    });
  },
  { ignore },
);
