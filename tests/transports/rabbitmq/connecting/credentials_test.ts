/**
 * Tests the `credentials` option (`options.ts` and `connection.ts` in `transports/rabbitmq/`), and
 * the warnings about ignored login and TLS settings.
 *
 * The option is a fixed login, or a function that is called for every _dial_ (an attempt to connect
 * and log in). A worker has two connections, one for publishing and one for receiving.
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

/** Runs `work` with a temporary user who has every permission. */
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

function urlWithoutLogin({ url }: Fixture): string {
  const bare = new URL(url);
  bare.username = "";
  bare.password = "";
  return bare.href;
}

/** Returns all the text in an error or an event, including its causes. */
function textOf(value: unknown, depth = 0): string {
  if (typeof value !== "object" || value === null || depth > 6) return String(value);
  const fields = Object.getOwnPropertyNames(value).map((name) =>
    textOf((value as Record<string, unknown>)[name], depth + 1)
  );
  return [String(value), ...fields].join("\n");
}

const newPassword = (): string => `secret-${crypto.randomUUID()}`;

const isFatal = (error: unknown): boolean => error instanceof ConnectionError && error.fatal;

const ROTATIONS = 3;

it("if the password is rotated under load, the worker and publisher continue, lose no message and reveal no password", async (fixture) => {
  const { ctl } = broker();
  const passwords = [newPassword()];
  await withUser(passwords[0]!, async (username) => {
    let credentialCalls = 0;
    const transport = fixture.transport({
      url: urlWithoutLogin(fixture),
      credentials: async () => {
        credentialCalls++;
        await Promise.resolve();
        return { username, password: passwords.at(-1)! };
      },
    });
    const { bq, seen } = fixture.client({ concurrency: 8, maxAttempts: 50 }, transport);
    const handled: Set<number> = new Set();
    bq.handle(SAMPLE_URN, ({ n }) => void handled.add(Number(n)));
    const stop = new AbortController();
    const run = bq.run({ signal: stop.signal });
    const failures: unknown[] = [];
    run.catch((error) => failures.push(error));

    // Publish continuously in the background.
    const confirmed: Set<number> = new Set();
    let n = 0;
    let isPublishing = true;
    const publishing = (async () => {
      for (; isPublishing; n++) {
        try {
          await bq.publish(SAMPLE_URN, { n });
          confirmed.add(n);
        } catch (error) {
          // The connection closed before the confirm, so the message may or may not be queued.
          failures.push(error);
          if (isFatal(error)) return;
        }
      }
    })();
    await eventually(() => handled.size > 20);

    for (let rotation = 1; rotation <= ROTATIONS; rotation++) {
      // The broker gets the new password first, so it refuses dials with the old password.
      const nextPassword = newPassword();
      const connectsBefore = seen.of("connected").length;
      const callsBeforeRotation = credentialCalls;
      await ctl("change_password", username, nextPassword);
      await ctl("close_all_user_connections", username, "rotated");
      // Both connections dial with the old password at least once.
      await eventually(() => credentialCalls >= callsBeforeRotation + 3, { timeoutMs: 60_000 });
      assert.deepEqual(
        failures.filter(isFatal),
        [],
        `rotation ${rotation}: a refused login was fatal: ${failures.filter(isFatal)}`,
      );

      // `credentials` now returns the new password, and messages flow again.
      const handledBefore = handled.size;
      const confirmedBefore = confirmed.size;
      const callsWithOldPassword = credentialCalls;
      passwords.push(nextPassword);
      await eventually(() => seen.of("connected").length > connectsBefore, { timeoutMs: 60_000 });
      await eventually(
        () => handled.size > handledBefore + 20 && confirmed.size > confirmedBefore + 20,
        { timeoutMs: 60_000 },
      );
      assert.ok(
        credentialCalls >= callsWithOldPassword + 2,
        `rotation ${rotation}: ${credentialCalls - callsWithOldPassword} calls for two connections`,
      );
      assert.deepEqual(failures.filter(isFatal), []);
    }

    isPublishing = false;
    await publishing;
    await eventually(() => [...confirmed].every((id) => handled.has(id)), { timeoutMs: 60_000 });
    stop.abort();
    await run;
    assert.deepEqual(failures.filter(isFatal), []);
    const lost = [...confirmed].filter((id) => !handled.has(id));
    assert.deepEqual(lost, []);
    assert.equal(seen.of("deadLettered").length, 0);
    // Both connections dial at the start, and again after each rotation.
    assert.ok(
      credentialCalls >= 2 + 2 * ROTATIONS,
      `'credentials' was called ${credentialCalls} times`,
    );
    const texts = [...seen.events, ...failures].map((value) => textOf(value)).join("\n");
    for (const password of passwords) {
      const leaks = texts.split("\n").filter((line) => line.includes(password));
      assert.deepEqual(leaks, []);
    }
  });
});

it("a refused login on the first connect() is fatal, and no error or event contains the password", async (fixture) => {
  const password = newPassword();
  const fixed = { username: "guest", password };
  const cases = [
    { what: "an object", credentials: fixed },
    { what: "a function", credentials: () => fixed },
    { what: "an async function", credentials: () => Promise.resolve(fixed) },
  ];
  for (const { what, credentials } of cases) {
    const { bq, seen } = fixture.client(
      {},
      fixture.transport({ url: urlWithoutLogin(fixture), credentials }),
    );
    await assert.rejects(bq.connect(), (error: unknown) => {
      assert.ok(error instanceof ConnectionError && error.fatal, `${what}: ${error}`);
      assert.match(error.message, /ACCESS_REFUSED/, `${what}: ${error}`);
      const text = [error, ...seen.events].map((value) => textOf(value)).join("\n");
      assert.ok(!text.includes(password), `${what}: the password appears in: ${text}`);
      return true;
    }, `${what}: connect() succeeded`);
  }
});

it("'credentials' sets the login, with or without 'clientOptions', and its username defaults to 'guest'", async (fixture) => {
  const password = newPassword();
  await withUser(password, async (username) => {
    const cases: readonly { what: string; options: RabbitmqOptions; user: string }[] = [
      { what: "a fixed login", options: { credentials: { username, password } }, user: username },
      {
        what: "a fixed login with 'clientOptions'",
        options: {
          credentials: { username, password },
          clientOptions: { clientProperties: { connection_name: "named" } },
        },
        user: username,
      },
      {
        what: "no username",
        options: { credentials: () => ({ password: "guest" }) },
        user: "guest",
      },
    ];
    for (const { what, options, user } of cases) {
      const { bq } = fixture.client(
        {},
        fixture.transport({ url: urlWithoutLogin(fixture), ...options }),
      );
      await bq.connect();
      const table = await broker().ctl("list_connections", "user", "client_properties");
      const userConnections = table.split("\n").filter((line) => line.startsWith(`${user}\t`));
      assert.ok(userConnections.length > 0, `${what}: '${user}' is missing from:\n${table}`);
      if (options.clientOptions !== undefined) assert.match(userConnections.join("\n"), /named/);
      await bq.close();
    }
  });
});

it("'credentials' overrides the login in the URL, with a warning", async (fixture) => {
  const url = new URL(fixture.url);
  url.username = "nobody";
  url.password = "wrong";
  const { events } = await fixture.open({ url: url.href, credentials: { password: "guest" } });
  const message =
    "the username and password in the URL are ignored, because the option 'credentials' is set";
  assert.deepEqual(events, [{ type: "warning", code: "setting", message }, { type: "connected" }]);
});

it("TLS options with an amqp:// URL are refused", async (fixture) => {
  await assert.rejects(fixture.open({ clientOptions: { cert: "public", key: "secret" } }), {
    code: "invalid_option",
    message: /amqp:\/\/ ignores 'clientOptions.cert', 'clientOptions.key'; for TLS, use a URL with/,
  });
});

it("if the 'credentials' function throws, the dial fails and the next dial calls it again", async (fixture) => {
  let credentialCalls = 0;
  const credentials = () => {
    credentialCalls++;
    if (credentialCalls === 1) throw new Error("the identity service is down");
    return { username: "guest", password: "guest" };
  };
  const { bq, seen } = fixture.client(
    {},
    fixture.transport({ url: urlWithoutLogin(fixture), credentials }),
  );
  await bq.connect();
  assert.equal(credentialCalls, 2);
  assert.match(
    `${seen.of("disconnected")[0]?.error}`,
    /'credentials' function failed: the identity service/,
  );
});

test("rabbitmq() throws for 'credentials' with 'clientOptions.credentials', with 'client', or with a non-string password", () => {
  const credentials = { username: "orders", password: "secret" };
  const cases: readonly { options: RabbitmqOptions; message: RegExp }[] = [
    {
      options: {
        credentials,
        clientOptions: { credentials: amqp.credentials.plain("a", "secret") },
      },
      message: /'credentials' with 'clientOptions\.credentials'/,
    },
    {
      options: { credentials, client: { on() {}, createConfirmChannel() {} } as never },
      message: /'credentials' and 'client' together/,
    },
    {
      options: { credentials: { password: 5 } as never },
      message: /'credentials': 'password' must be a string/,
    },
  ];
  for (const { options, message } of cases) {
    assert.throws(() => rabbitmq(options), (error: unknown) => {
      assert.ok(error instanceof BabelQueueError && error.code === "invalid_option", `${error}`);
      assert.match(error.message, message);
      assert.doesNotMatch(error.message, /secret/);
      return true;
    }, `expected an error that matches ${message}`);
  }
});

test("userOf() returns the user of fixed 'credentials', and undefined for a function", () => {
  const credentials = { username: "orders", password: "secret" };
  assert.equal(userOf(resolveOptions({ url: "amqp://h", credentials })), "orders");
  assert.equal(userOf(resolveOptions({ credentials: { password: "secret" } })), "guest");
  assert.equal(userOf(resolveOptions({ credentials: () => credentials })), undefined);
});
