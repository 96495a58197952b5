/**
 * The renewal of a login on open connections. Each token is a user of its own, so the server shows who is logged in.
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
  const onNodes = async (...command: string[]): Promise<string> =>
    (await Promise.all(
      broker().ports.map(async (port) => {
        const server = await RespClient.connect(port);
        return await server.text(...command).finally(() => server.close());
      }),
    )).join("\n");
  const issue = async (username: string): Promise<{ username: string; password: string }> => {
    await onNodes("ACL", "SETUSER", username, "on", "+@all", "~*", `>${username}-secret`);
    return { username, password: `${username}-secret` };
  };
  const clientsOf = async (username: string): Promise<string[]> =>
    (await onNodes("CLIENT", "LIST")).split("\n")
      .filter((line) => line.includes(` user=${username} `));

  test(
    `every open connection logs in with the next token, ${cluster ? "a cluster" : "one server"}`,
    () =>
      new QueueFixture(`{${freshQueue()}}`).run(async (fixture) => {
        const { url } = broker();
        let token = await issue("first");
        let asked = 0;
        const { bq, seen } = fixture.clientOn(
          redis({
            ...(cluster ? { cluster: [url] } : { url }),
            credentials: () => (asked++, token),
            credentialsRefreshMs: 100,
          }),
          { deadLetter: true },
        );
        const handled: unknown[] = [];
        bq.handle(URN, ({ n }) => void handled.push(n));
        void bq.run();
        await eventually(async () => (await clientsOf("first")).some((one) => /=blmove/.test(one)));
        const ids = async (username: string): Promise<string[]> =>
          (await clientsOf(username)).map((line) => line.split(" fd=")[0]!).sort();
        const before = await ids("first");

        token = { username: "second", password: "not-yet-valid" };
        await seen.waitFor(() => seen.of("warning").length > 0);
        const askedThen = asked;
        // A refused AUTH among other commands must not shift their replies.
        const other = `${fixture.queue}-other`;
        let sent = 0;
        await Promise.all(Array.from({ length: 20 }, async () => {
          while (asked <= askedThen + 1) {
            await Promise.all([bq.publish(URN, { n: sent++ }, { queue: other }), bq.size(other)]);
          }
        }));
        assert.equal((await bq.size(other)).ready, sent);
        assert.deepEqual(seen.of("warning").map(({ code }) => code), ["renewalFailed"]);
        assert.match(seen.of("warning")[0]!.message, /WRONGPASS/);
        assert.doesNotMatch(inspect(seen.of("warning"), { depth: 9 }), /not-yet-valid/);

        token = await issue("second");
        await eventually(async () => (await clientsOf("first")).length === 0);
        // The first token expires, and the server closes its connections.
        await onNodes("ACL", "DELUSER", "first");
        await bq.publish(URN, { n: 1 });
        await eventually(() => handled.length === 1);
        const after = await ids("second");
        assert.deepEqual(before.filter((id) => !after.includes(id)), []);
        assert.deepEqual(seen.of("disconnected"), []);
      }),
    { ignore },
  );
}

test("credentialsRefreshMs needs a function, and a time that it can keep", () => {
  const credentials = { password: "secret" };
  assert.throws(
    () => redis({ credentials, credentialsRefreshMs: 1_000 }),
    /requires 'credentials' to be a function/,
  );
  assert.throws(() => redis({ credentials: () => credentials, credentialsRefreshMs: 5 }), /100/);
});
