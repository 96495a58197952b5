/**
 * Tests the `credentials` option (`transports/kafka/clients/kafkajs/own_client.ts`) on a real
 * broker, with the SASL mechanisms PLAIN, SCRAM-SHA-256 and OAUTHBEARER.
 *
 * For PLAIN, the broker accepts the user `test` with the password `test`.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { pbkdf2Sync, randomBytes } from "node:crypto";
import { connect } from "node:net";
import { alterUserScramCredentialsV0, Connection } from "@platformatic/kafka";
import { kafka, type KafkaOptions } from "@bq/kafka";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import {
  absentKafka,
  brokerOfFile,
  type Proxy,
  SASL_OFFSET,
  startKafka,
  startProxy,
} from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { contextOf } from "../fixture.ts";
import { withGroupFixture } from "../group_fixture.ts";
import { systemClock, type TransportEvent } from "@bq/core/transport";

const SECURITY = "org.apache.kafka.common.security";
const conf = Object.entries({
  "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,OAUTHBEARER",
  "scram-sha-256.sasl.jaas.config": `${SECURITY}.scram.ScramLoginModule required;`,
  "oauthbearer.sasl.jaas.config": `${SECURITY}.oauthbearer.OAuthBearerLoginModule required;`,
}).map(([name, value]) => [`listener.name.sasl.${name}`, value] as const);
const ignore = await absentKafka({ conf });
const broker = brokerOfFile(ignore, () => startKafka({ sasl: true, conf }));
const url = (): string => `kafka://127.0.0.1:${broker().port + SASL_OFFSET}`;
const LONG_WAIT = { timeoutMs: 120_000 };

async function logIn(options: KafkaOptions): Promise<void> {
  const transport = kafka({ url: url(), ...options });
  await transport.open(contextOf()).finally(() => transport.close());
}

/** Sets the SCRAM password of a user, and waits until the broker accepts it. */
async function setPassword(username: string, password: string): Promise<void> {
  const salt = randomBytes(16);
  const iterations = 4_096;
  const saltedPassword = pbkdf2Sync(password, salt, iterations, 32, "sha256");
  const admin = new Connection("tests");
  await admin.connect("127.0.0.1", broker().port);
  const user = { name: username, mechanism: 1, iterations, salt, saltedPassword };
  await alterUserScramCredentialsV0.api.async(admin, [], [user]).finally(() => admin.close());
  await eventually(
    () => logIn({ saslMechanism: "scram-sha-256", credentials: { username, password } }),
    LONG_WAIT,
  );
}

/** Runs `work` with transport options that route every socket through a proxy. */
async function withProxy(
  work: (proxy: Proxy, options: KafkaOptions) => Promise<void>,
): Promise<void> {
  const proxy = await startProxy(broker().port + SASL_OFFSET);
  await work(proxy, {
    clientOptions: {
      socketFactory: ({ onConnect }) => connect({ host: "127.0.0.1", port: proxy.port }, onConnect),
    },
  }).finally(() => proxy.close());
}

test(
  "open() rejects with a fatal error if the 'credentials' function returns a wrong password",
  async () => {
    await logIn({ credentials: () => ({ username: "test", password: "test" }) });
    await assert.rejects(logIn({ credentials: () => ({ username: "test", password: "wrong" }) }), {
      fatal: true,
      message: /Invalid username or password/,
    });
  },
  { ignore },
);

test("'credentials' overrides a login in the URL, with a warning", async () => {
  const credentials = { username: "test", password: "test" };
  const transport = kafka({ url: url().replace("//", "//test:wrong@"), credentials });
  const events: TransportEvent[] = [];
  await transport.open(contextOf(events)).finally(() => transport.close());
  assert.deepEqual(events.map((event) => "code" in event ? event.code : event.type), [
    "setting",
    "connected",
  ]);
}, { ignore });

test(
  "open() rejects with a non-fatal error that names the 'credentials' function if it fails",
  async () => {
    await assert.rejects(
      logIn({ credentials: () => Promise.reject(new Error("the vault is sealed")) }),
      { fatal: false, message: /'credentials' function failed: the vault is sealed/ },
    );
  },
  { ignore },
);

test("'oauthbearer' sends the password as the token", async () => {
  const encode = (value: object): string =>
    Buffer.from(JSON.stringify(value)).toString("base64url");
  // The token is an unsigned JWT that expires in an hour.
  const header = encode({ alg: "none" });
  const claims = encode({ sub: "shop", exp: Date.now() / 1_000 + 3_600 });
  const password = `${header}.${claims}.`;
  await logIn({ saslMechanism: "oauthbearer", credentials: () => ({ password }) });
}, { ignore });

test(
  "open() rejects with a non-fatal error if the connection breaks during the login",
  () =>
    withProxy(async (proxy, options) => {
      // A PLAIN login request contains `\0<user>\0<password>`.
      const cut = proxy.cutAnswer({
        request: (bytes) => Buffer.from(bytes).includes("\0test\0test"),
      });
      await assert.rejects(
        logIn({ ...options, credentials: { username: "test", password: "test" } }),
        { fatal: false },
      );
      await cut;
    }),
  { ignore },
);

test(
  "when a password is rotated under load, the worker continues and no confirmed message is lost",
  () =>
    withProxy((proxy, options) =>
      withGroupFixture(broker(), options, async (group) => {
        await setPassword("shop", "first");
        let password: string | undefined = "first";
        let logins = 0;
        const credentials = () => {
          logins++;
          if (password === undefined) throw new Error("the vault is sealed");
          return { username: "shop", password };
        };
        const transport = group.transport({
          url: url(),
          saslMechanism: "scram-sha-256",
          credentials,
        });
        const { bq } = group.client(await group.newQueue(), { deadLetter: true }, transport);
        const handled = new Set<string>();
        const confirmed: string[] = [];
        bq.handle(SAMPLE_URN, (_, { messageId }) => void handled.add(messageId));
        const stop = group.startWorker(bq);

        let isPublishing = true;
        const load = (async () => {
          while (isPublishing) {
            await bq.publish(SAMPLE_URN, {}).then((id) => confirmed.push(id), () => {});
            // Limit the publish rate.
            await systemClock.sleep(10);
          }
        })();
        /** Waits until a message that is not yet published is handled. */
        const waitForNewMessageHandled = async (): Promise<void> => {
          const futureIndex = confirmed.length + 20;
          await eventually(() => handled.has(confirmed[futureIndex] ?? ""), LONG_WAIT);
        };

        try {
          await waitForNewMessageHandled();

          // The broker has the new password before the function does.
          await setPassword("shop", "second");
          const before = { logins, confirmed: confirmed.length };
          proxy.cut();
          await eventually(() => logins >= before.logins + 6, LONG_WAIT);
          // Only the one publish that was in flight at the cut may have been confirmed.
          const confirmedSinceCut = confirmed.length - before.confirmed;
          assert.ok(
            confirmedSinceCut <= 1,
            `${confirmedSinceCut} publishes were confirmed with the old password`,
          );

          password = "second";
          await waitForNewMessageHandled();

          // While the function throws, the transport reuses its last result.
          password = undefined;
          proxy.cut();
          await waitForNewMessageHandled();
        } finally {
          isPublishing = false;
          await load;
        }
        await eventually(() => {
          const unhandled = confirmed.filter((id) => !handled.has(id));
          assert.deepEqual(unhandled, []);
        }, LONG_WAIT);
        await stop();
      })
    ),
  { ignore, timeoutMs: 300_000 },
);
