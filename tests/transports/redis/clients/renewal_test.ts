/**
 * Tests how open connections log in again with fresh credentials
 * (`transports/redis/clients/renewal.ts`).
 *
 * A _token_ is what the `credentials` function returns. Each token is a separate Redis user, so
 * `CLIENT LIST` shows which token a connection uses.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import { redis } from "@bq/redis";
import {
  absentRedis,
  brokerOfFile,
  RespClient,
  startRedis,
} from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { freshQueue, QueueFixture } from "../../../fixtures/queue_fixture.ts";

const URN = "urn:babel:orders:created";
const ignore = await absentRedis({ own: true });

for (const cluster of [false, true]) {
  const broker = brokerOfFile(ignore, () => startRedis({ own: true, cluster }));
  const sendToAllNodes = async (...command: string[]): Promise<string> =>
    (await Promise.all(
      broker().ports.map(async (port) => {
        const server = await RespClient.connect(port);
        return await server.text(...command).finally(() => server.close());
      }),
    )).join("\n");
  const issueToken = async (username: string): Promise<{ username: string; password: string }> => {
    await sendToAllNodes("ACL", "SETUSER", username, "on", "+@all", "~*", `>${username}-secret`);
    return { username, password: `${username}-secret` };
  };
  const connectionsOf = async (username: string): Promise<string[]> =>
    (await sendToAllNodes("CLIENT", "LIST")).split("\n")
      .filter((line) => line.includes(` user=${username} `));

  test(
    `every open connection switches to a new token without reconnecting, ${
      cluster ? "a cluster" : "one server"
    }`,
    () =>
      new QueueFixture(`{${freshQueue()}}`).run(async (fixture) => {
        const { url } = broker();
        let token = await issueToken("first");
        let credentialsCalls = 0;
        const { bq, seen } = fixture.clientOn(
          redis({
            ...(cluster ? { cluster: [url] } : { url }),
            credentials: () => {
              credentialsCalls++;
              return token;
            },
            credentialsRefreshMs: 100,
          }),
          { deadLetter: true },
        );
        const handled: unknown[] = [];
        bq.handle(URN, ({ n }) => void handled.push(n));
        void bq.run();
        await eventually(async () =>
          (await connectionsOf("first")).some((line) => /=blmove/.test(line))
        );
        const connectionIds = async (username: string): Promise<string[]> =>
          (await connectionsOf(username)).map((line) => line.split(" fd=")[0]!).sort();
        const idsBefore = await connectionIds("first");

        // The server does not know the second token yet, so renewals fail.
        token = { username: "second", password: "not-yet-valid" };
        await seen.waitFor(() => seen.of("warning").length > 0);
        const callsAtWarning = credentialsCalls;
        // A refused AUTH among other commands must not shift their replies, so keep the
        // connection busy until two more renewals have started.
        const other = `${fixture.queue}-other`;
        let sent = 0;
        await Promise.all(Array.from({ length: 20 }, async () => {
          while (credentialsCalls <= callsAtWarning + 1) {
            await Promise.all([bq.publish(URN, { n: sent++ }, { queue: other }), bq.size(other)]);
          }
        }));
        assert.equal((await bq.size(other)).ready, sent);
        assert.deepEqual(seen.of("warning").map(({ code }) => code), ["renewalFailed"]);
        assert.match(seen.of("warning")[0]!.message, /WRONGPASS/);
        assert.doesNotMatch(inspect(seen.of("warning"), { depth: 9 }), /not-yet-valid/);

        // The second token becomes valid, and every connection switches to it.
        token = await issueToken("second");
        await eventually(async () => (await connectionsOf("first")).length === 0);

        // The first token expires, so the server would close any connection that still used it.
        await sendToAllNodes("ACL", "DELUSER", "first");
        await bq.publish(URN, { n: 1 });
        await eventually(() => handled.length === 1);
        const idsAfter = await connectionIds("second");
        const closedIds = idsBefore.filter((id) => !idsAfter.includes(id));
        assert.deepEqual(closedIds, []);
        assert.deepEqual(seen.of("disconnected"), []);
      }),
    { ignore },
  );
}

test("redis() throws for credentialsRefreshMs if credentials is not a function", () => {
  const credentials = { password: "secret" };
  assert.throws(
    () => redis({ credentials, credentialsRefreshMs: 1_000 }),
    /requires 'credentials' to be a function/,
  );
});

test("redis() throws for a credentialsRefreshMs below the minimum of 100", () => {
  const credentials = { password: "secret" };
  assert.throws(() => redis({ credentials: () => credentials, credentialsRefreshMs: 5 }), /100/);
});
