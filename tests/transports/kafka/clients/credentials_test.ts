/**
 * The option `credentials` on a real Kafka: each mechanism, and a password that is rotated under load.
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
const LONG = { timeoutMs: 120_000 };

async function logIn(options: KafkaOptions): Promise<void> {
  const transport = kafka({ url: url(), ...options });
  await transport.open(contextOf()).finally(() => transport.close());
}

/** Sets the SCRAM password of a user, and waits until the broker accepts it. */
async function setPassword(username: string, password: string): Promise<void> {
  const [salt, iterations] = [randomBytes(16), 4_096];
  const saltedPassword = pbkdf2Sync(password, salt, iterations, 32, "sha256");
  const admin = new Connection("tests");
  await admin.connect("127.0.0.1", broker().port);
  const user = { name: username, mechanism: 1, iterations, salt, saltedPassword };
  await alterUserScramCredentialsV0.api.async(admin, [], [user]).finally(() => admin.close());
  await eventually(
    () => logIn({ saslMechanism: "scram-sha-256", credentials: { username, password } }),
    LONG,
  );
}

/** Leads every socket of a transport through a proxy. */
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

test("a wrong password from a function is fatal at the first connect", async () => {
  await logIn({ credentials: () => ({ username: "test", password: "test" }) });
  await assert.rejects(logIn({ credentials: () => ({ username: "test", password: "wrong" }) }), {
    fatal: true,
    message: /Invalid username or password/,
  });
}, { ignore });

test("'credentials' wins over a login in the URL, with a warning", async () => {
  const credentials = { username: "test", password: "test" };
  const transport = kafka({ url: url().replace("//", "//test:wrong@"), credentials });
  const events: TransportEvent[] = [];
  await transport.open(contextOf(events)).finally(() => transport.close());
  assert.deepEqual(events.map((one) => "code" in one ? one.code : one.type), [
    "setting",
    "connected",
  ]);
}, { ignore });

test("a function that fails is not fatal, and the error names it", async () => {
  await assert.rejects(
    logIn({ credentials: () => Promise.reject(new Error("the vault is sealed")) }),
    { fatal: false, message: /'credentials' function failed: the vault is sealed/ },
  );
}, { ignore });

test("'oauthbearer' sends the password as the token", async () => {
  const part = (value: object): string => Buffer.from(JSON.stringify(value)).toString("base64url");
  const password = `${part({ alg: "none" })}.${
    part({ sub: "shop", exp: Date.now() / 1_000 + 3_600 })
  }.`;
  await logIn({ saslMechanism: "oauthbearer", credentials: () => ({ password }) });
}, { ignore });

test(
  "a connection that breaks during the login is not a refused password",
  () =>
    withProxy(async (proxy, options) => {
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
  "a password is rotated under load: the worker continues and no confirmed message is lost",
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
        let publishing = true;
        const load = (async () => {
          while (publishing) {
            await bq.publish(SAMPLE_URN, {}).then((id) => confirmed.push(id), () => {});
            // The pace of the load.
            await systemClock.sleep(10);
          }
        })();
        /** Waits until a message that is not yet published is handled. */
        const flows = async (): Promise<void> => {
          const later = confirmed.length + 20;
          await eventually(() => handled.has(confirmed[later] ?? ""), LONG);
        };
        try {
          await flows();
          // The broker has the new password before the function does.
          await setPassword("shop", "second");
          const before = { logins, confirmed: confirmed.length };
          proxy.cut();
          await eventually(() => logins >= before.logins + 6, LONG);
          assert.ok(confirmed.length <= before.confirmed + 1, "the old password is refused");
          password = "second";
          await flows();
          // While the function fails, its last answer is used.
          password = undefined;
          proxy.cut();
          await flows();
        } finally {
          publishing = false;
          await load;
        }
        await eventually(() => confirmed.every((id) => handled.has(id)), LONG);
        await stop();
      })
    ),
  { ignore, timeoutMs: 300_000 },
);
