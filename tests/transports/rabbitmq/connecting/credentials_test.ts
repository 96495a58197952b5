/**
 * The option `credentials` on a real RabbitMQ: asked on every dial, rotated under load.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import amqp from "amqplib";
import { BabelQueueError, ConnectionError } from "@bq/core";
import { rabbitmq, type RabbitmqOptions } from "@bq/rabbitmq";
import { resolveOptions, userOf } from "../../../../transports/rabbitmq/options.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, withFixture } from "../fixture.ts";

const ignore = await absentRabbitmq({ own: true });
const broker = brokerOfFile(ignore, () => startRabbitmq({ own: true }));
const it = (name: string, work: (fixture: Fixture) => Promise<void>): void =>
  test(name, () => withFixture(broker(), work), { ignore, timeoutMs: 240_000 });

/** A user with every right, deleted at the end. */
async function withUser(password: string, work: (user: string) => Promise<void>): Promise<void> {
  const { ctl } = broker();
  const user = `user-${crypto.randomUUID()}`;
  await ctl("add_user", user, password);
  await ctl("set_permissions", user, ".*", ".*", ".*");
  try {
    await work(user);
  } finally {
    await ctl("delete_user", user);
  }
}

/** The URL of the broker, without a user. */
function bareUrl({ url }: Fixture): string {
  const bare = new URL(url);
  [bare.username, bare.password] = ["", ""];
  return bare.href;
}

/** Everything that an error or an event says, its causes included. */
function textOf(value: unknown, depth = 0): string {
  if (typeof value !== "object" || value === null || depth > 6) return String(value);
  const fields = Object.getOwnPropertyNames(value).map((name) =>
    textOf((value as Record<string, unknown>)[name], depth + 1)
  );
  return [String(value), ...fields].join("\n");
}

/** A fresh password; each is a secret that no text may hold. */
const secret = (): string => `secret-${crypto.randomUUID()}`;

const isFatal = (error: unknown): boolean => error instanceof ConnectionError && error.fatal;

const ROTATIONS = 3;

it("a password is rotated under load: worker and publisher continue, no message is lost, no text holds a credential", async (fixture) => {
  const { ctl } = broker();
  const secrets = [secret()];
  await withUser(secrets[0]!, async (username) => {
    let asked = 0;
    const transport = fixture.transport({
      url: bareUrl(fixture),
      credentials: async () => {
        asked++;
        await Promise.resolve();
        return { username, password: secrets.at(-1)! };
      },
    });
    const { bq, seen } = fixture.client({ concurrency: 8, maxAttempts: 50 }, transport);
    const handled: Set<number> = new Set();
    bq.handle(SAMPLE_URN, ({ n }) => void handled.add(Number(n)));
    const stop = new AbortController();
    const run = bq.run({ signal: stop.signal });
    const failures: unknown[] = [];
    run.catch((error) => failures.push(error));
    const confirmed: Set<number> = new Set();
    let n = 0;
    let isPublishing = true;
    const publishing = (async () => {
      for (; isPublishing; n++) {
        try {
          await bq.publish(SAMPLE_URN, { n });
          confirmed.add(n);
        } catch (error) {
          // The connection ended before the confirmation: the message may or may not be on the queue.
          failures.push(error);
          if (isFatal(error)) return;
        }
      }
    })();
    await eventually(() => handled.size > 20);
    for (let rotation = 1; rotation <= ROTATIONS; rotation++) {
      // The broker has the new password first: dials with the old one are refused meanwhile.
      const next = secret();
      const [before, askedFirst] = [seen.of("connected").length, asked];
      await ctl("change_password", username, next);
      await ctl("close_all_user_connections", username, "rotated");
      // Both connections dial with the old password at least once.
      await eventually(() => asked >= askedFirst + 3, { timeoutMs: 60_000 });
      assert.deepEqual(
        failures.filter(isFatal),
        [],
        "a refused login after the first is not fatal",
      );
      const [handledBefore, confirmedBefore, askedBefore] = [handled.size, confirmed.size, asked];
      secrets.push(next);
      await eventually(() => seen.of("connected").length > before, { timeoutMs: 60_000 });
      await eventually(
        () => handled.size > handledBefore + 20 && confirmed.size > confirmedBefore + 20,
        { timeoutMs: 60_000 },
      );
      assert.ok(asked >= askedBefore + 2, "both connections asked again");
      assert.equal(
        failures.some((error) => error instanceof ConnectionError && error.fatal),
        false,
      );
    }
    isPublishing = false;
    await publishing;
    await eventually(() => [...confirmed].every((one) => handled.has(one)), { timeoutMs: 60_000 });
    stop.abort();
    await run;
    assert.deepEqual(failures.filter(isFatal), []);
    const lost = [...confirmed].filter((one) => !handled.has(one));
    assert.deepEqual(lost, []);
    assert.equal(seen.of("dropped").length, 0);
    assert.ok(asked >= 2 + 2 * ROTATIONS, `${asked} dials asked`);
    const texts = [...seen.events, ...failures].map((value) => textOf(value)).join("\n");
    for (const one of secrets) assert.ok(!texts.includes(one), "a text holds a password");
  });
});

it("a login that is refused on the first open is fatal, and no text holds the password", async (fixture) => {
  const password = secret();
  const fixed = { username: "guest", password };
  for (const credentials of [fixed, () => fixed, () => Promise.resolve(fixed)]) {
    const { bq, seen } = fixture.client(
      {},
      fixture.transport({ url: bareUrl(fixture), credentials }),
    );
    await assert.rejects(bq.connect(), (error: unknown) => {
      assert.ok(error instanceof ConnectionError && error.fatal, `${error}`);
      assert.match(error.message, /ACCESS_REFUSED/);
      assert.ok(![error, ...seen.events].some((value) => textOf(value).includes(password)));
      return true;
    });
  }
});

it("fixed credentials log in, beside 'clientOptions' too; the user is 'guest' by default", async (fixture) => {
  const password = secret();
  await withUser(password, async (username) => {
    const rows: readonly [RabbitmqOptions, string][] = [
      [{ credentials: { username, password } }, username],
      [{
        credentials: { username, password },
        clientOptions: { clientProperties: { connection_name: "named" } },
      }, username],
      [{ credentials: () => ({ password: "guest" }) }, "guest"],
    ];
    for (const [options, user] of rows) {
      const { bq } = fixture.client({}, fixture.transport({ url: bareUrl(fixture), ...options }));
      await bq.connect();
      const table = await broker().ctl("list_connections", "user", "client_properties");
      const mine = table.split("\n").filter((line) => line.startsWith(`${user}\t`));
      assert.ok(mine.length > 0, table);
      if (options.clientOptions !== undefined) assert.match(mine.join("\n"), /named/);
      await bq.close();
    }
  });
});

it("'credentials' wins over the login of the URL, with a warning", async (fixture) => {
  const url = new URL(fixture.url);
  [url.username, url.password] = ["nobody", "wrong"];
  const { events } = await fixture.open({ url: url.href, credentials: { password: "guest" } });
  const message =
    "the username and password in the URL are ignored, because the option 'credentials' is set";
  assert.deepEqual(events, [{ type: "warning", code: "setting", message }, { type: "connected" }]);
});

it("TLS options beside amqp:// get one warning, and the connection stays plain", async (fixture) => {
  const { events } = await fixture.open({ clientOptions: { cert: "public", key: "secret" } });
  const message = "the connection is not encrypted, because amqp:// ignores " +
    "'clientOptions.cert', 'clientOptions.key'; for TLS, use a URL with amqps://";
  assert.deepEqual(events, [{ type: "warning", code: "setting", message }, { type: "connected" }]);
});

it("credentials that cannot be had fail the dial, and the next dial asks again", async (fixture) => {
  let asked = 0;
  const credentials = () => {
    if (++asked === 1) throw new Error("the identity service is down");
    return { username: "guest", password: "guest" };
  };
  const { bq, seen } = fixture.client(
    {},
    fixture.transport({ url: bareUrl(fixture), credentials }),
  );
  await bq.connect();
  assert.equal(asked, 2);
  assert.match(
    `${seen.of("disconnected")[0]?.error}`,
    /'credentials' function failed: the identity service/,
  );
});

test("'credentials' is refused beside a ready client, and beside credentials of the client's own", () => {
  const credentials = { username: "orders", password: "secret" };
  const rows: readonly [RabbitmqOptions, RegExp][] = [
    [
      { credentials, clientOptions: { credentials: amqp.credentials.plain("a", "secret") } },
      /'credentials' with 'clientOptions\.credentials'/,
    ],
    [
      { credentials, client: { on() {}, createConfirmChannel() {} } as never },
      /'credentials' and 'client' together/,
    ],
    [{ credentials: { password: 5 } as never }, /'credentials': 'password' must be a string/],
  ];
  for (const [options, text] of rows) {
    assert.throws(() => rabbitmq(options), (error: unknown) => {
      assert.ok(error instanceof BabelQueueError && error.code === "invalid_option");
      assert.match(error.message, text);
      assert.doesNotMatch(error.message, /secret/);
      return true;
    });
  }
});

test("the user of fixed credentials is known, that of a function is not", () => {
  const credentials = { username: "orders", password: "secret" };
  assert.equal(userOf(resolveOptions({ url: "amqp://h", credentials })), "orders");
  assert.equal(userOf(resolveOptions({ credentials: { password: "secret" } })), "guest");
  assert.equal(userOf(resolveOptions({ credentials: () => credentials })), undefined);
});
