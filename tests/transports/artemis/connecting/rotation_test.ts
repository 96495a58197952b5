/**
 * A password that is rotated while a worker and a publisher are busy.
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

/** A store of secrets that hears of a new password after the broker. */
class SecretStore {
  password = "";
  asked = 0;
  readonly #secrets: string[] = [];

  /** A password that no event or error may show. */
  next(): string {
    const secret = `secret-${crypto.randomUUID()}`;
    this.#secrets.push(secret);
    return secret;
  }

  /** The secrets that a text shows. */
  shownIn(text: string): readonly string[] {
    return this.#secrets.filter((secret) => text.includes(secret));
  }
}

test("a rotated password: worker and publisher ask again, continue, and lose nothing", async () => {
  const { usersUrl = "", setPassword } = broker();
  const port = Number(new URL(usersUrl.replace("artemis:", "http:")).port);
  const proxy = await startProxy(port);
  const store = new SecretStore();
  const said: string[] = [];
  const events: BabelQueueEvent[] = [];
  const say = (error: unknown): void => {
    for (let one = error; one instanceof Error; one = one.cause) {
      said.push(`${one.message} ${one.stack} ${JSON.stringify(one)}`);
    }
  };
  const onEvent = (event: BabelQueueEvent): void => {
    events.push(event);
    said.push(JSON.stringify(event));
    if ("error" in event) say(event.error);
  };
  const options: ArtemisOptions = {
    url: `artemis://127.0.0.1:${proxy.port}`,
    credentials: async () => {
      store.asked++;
      // A secret store answers in a later turn.
      await systemClock.sleep(0);
      return { username: "test", password: store.password };
    },
  };
  const queue = freshQueue();
  await setPassword!(store.password = store.next());
  const worker = new BabelQueue(artemis(options), { queue, onEvent });
  const publisher = new BabelQueue(artemis(options), { queue, onEvent });
  const handled = new Set<unknown>();
  worker.handle(SAMPLE_URN, ({ n }) => void handled.add(n));
  const run = worker.run({ concurrency: 10 });
  run.catch(say);
  const confirmed = new Set<number>();
  let busy = true;
  const publish = async (): Promise<void> => {
    for (let n = 0; busy; n++) {
      try {
        await publisher.publish(SAMPLE_URN, { n }, { timeoutMs: 5_000 });
        confirmed.add(n);
      } catch (error) {
        say(error);
      }
      // The pace of the load.
      await systemClock.sleep(2);
    }
  };
  const publishing = publish();
  const lost = (): number => [...confirmed].filter((n) => !handled.has(n)).length;
  for (let rotation = 0; rotation < ROTATIONS; rotation++) {
    const [before, wasConfirmed] = [store.password, confirmed.size];
    await eventually(() => confirmed.size > wasConfirmed + 50 && handled.size > wasConfirmed);
    const after = store.next();
    await setPassword!(after);
    // The broker remembers a login for 10 s: from here on the old password is refused.
    const stale = {
      url: usersUrl.replace("test:test@", ""),
      credentials: { username: "test", password: before },
    };
    await eventually(async () => {
      const transport = await openTransport(stale).catch((error) => void say(error));
      await transport?.close();
      assert.equal(transport, undefined);
    }, { timeoutMs: 30_000 });
    const wasAsked = store.asked;
    proxy.cut();
    // Both are refused with the old password at least once, and ask again.
    await eventually(() => store.asked >= wasAsked + 4, { timeoutMs: 30_000 });
    const [isConfirmed, isHandled] = [confirmed.size, handled.size];
    store.password = after;
    await eventually(
      () => confirmed.size > isConfirmed + 50 && handled.size > isHandled + 50,
      { timeoutMs: 30_000 },
    );
  }
  busy = false;
  await publishing;
  await eventually(() => lost() === 0, { timeoutMs: 30_000 });
  assert.equal(lost(), 0);
  await publisher.close();
  await worker.close();
  await run;
  await proxy.close();
  assert.ok(events.filter(({ type }) => type === "disconnected").length >= 2 * ROTATIONS);
  assert.ok(said.some((text) => text.includes("unauthorized-access")), "no refusal was seen");
  assert.deepEqual(store.shownIn(said.join("\n")), []);
}, { ignore, timeoutMs: 180_000 });

test("a first login that a function's credentials do not pass is fatal after 10 s", async () => {
  const url = broker().usersUrl!.replace("test:test@", "");
  let asked = 0;
  const bq = new BabelQueue(
    artemis({ url, credentials: () => ({ username: "test", password: `secret-${asked++}` }) }),
    { queue: freshQueue(), onEvent: () => {} },
  );
  await assert.rejects(bq.run(), (error: Error & { fatal?: boolean }) => {
    assert.equal(error.fatal, true, `${error}`);
    assert.match(
      error.message,
      /put the percent-encoded username and password in the URL .* option 'credentials'/,
    );
    assert.doesNotMatch(error.message, /secret/);
    return true;
  });
  assert.ok(asked > 1, "each dial asks");
  await bq.close();
}, { ignore, timeoutMs: 60_000 });

test("credentials that cannot be had are an error that says so, and is not fatal", async () => {
  const url = broker().usersUrl!.replace("test:test@", "");
  const credentials = (): never => {
    throw new Error("the store is down");
  };
  await assert.rejects(openTransport({ url, credentials }), {
    code: "connection",
    fatal: false,
    message: "Cannot connect: the 'credentials' function failed: the store is down",
  });
}, { ignore });
