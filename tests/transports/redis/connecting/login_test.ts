/**
 * Tests logging in with the user and password in a Redis URL (`transports/redis/connecting/`).
 *
 * @module
 * @level short
 */

import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";
import assert from "node:assert/strict";
import { inspect } from "node:util";
import {
  absentRedis,
  brokerOfFile,
  type Login,
  ODD_LOGINS,
  RespClient,
  startRedis,
  withLogin,
} from "../../../fixtures/brokers/mod.ts";
import { text } from "../../../fixtures/bytes.ts";
import { test } from "../../../fixtures/harness.ts";

const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));
const cluster = brokerOfFile(ignore, () => startRedis({ own: true, cluster: true }));
const URN = "urn:babel:orders:created";

async function addUser(ports: readonly number[], [user, password]: Login): Promise<void> {
  for (const port of ports) {
    const server = await RespClient.connect(port);
    await server.call("ACL", "SETUSER", user, "reset", "on", "+@all", "~*", `>${password}`);
    await server.close();
  }
}

/** Logins with characters that must be percent-encoded in a URL. */
const LOGINS: readonly Login[] = [...ODD_LOGINS, ["a@b:c/d%e+f#g?h&i=j", "pass word"]];

for (const login of LOGINS) {
  const [user, password] = login;
  test(
    `a URL logs in as '${user}' with the password '${password}', but not with a wrong one`,
    async () => {
      await addUser([broker().port], login);
      const bq = new BabelQueue(redis(withLogin(broker().url, login)));
      await bq.publish(URN, {});
      await bq.close();

      const wrong = new BabelQueue(redis(withLogin(broker().url, [user, `${password}x`])));
      await assert.rejects(wrong.connect(), /WRONGPASS/);
      await wrong.close();
    },
    { ignore },
  );
}

test("the error of a refused login does not contain the password", async () => {
  const bq = new BabelQueue(redis(withLogin(broker().url, ["nobody", "hunter2"])));
  const printedError = inspect(await bq.connect().catch((error) => error), { depth: 9 });
  assert.doesNotMatch(printedError, /hunter2/);
  assert.match(printedError, /WRONGPASS/);
  await bq.close();
}, { ignore });

const URL_PASSWORDS = [
  { result: "warns if the URL has a password too", urlPassword: "old", warnings: ["setting"] },
  { result: "does not warn if the URL has no password", urlPassword: "", warnings: [] },
];
for (const { result, urlPassword, warnings } of URL_PASSWORDS) {
  test(
    `connect() uses the URL's user with the password in 'credentials', and ${result}`,
    async () => {
      const [username, password] = ODD_LOGINS[0]!;
      await addUser([broker().port], [username, password]);
      const codes: string[] = [];
      const url = withLogin(broker().url, [username, urlPassword]);
      const bq = new BabelQueue(redis({ url, credentials: { password } }), {
        onEvent: (event) => {
          if (event.type === "warning") codes.push(event.code);
        },
      });
      const server = await RespClient.connect(broker().port);
      try {
        await bq.connect();
        // The server also accepts anonymous clients, so connecting does not prove the login.
        const clients = text(await server.call("CLIENT", "LIST") as Uint8Array);
        assert.ok(clients.includes(` user=${username}`), `the server's clients are:\n${clients}`);
      } finally {
        await bq.close();
        await server.close();
      }
      assert.deepEqual(codes, warnings);
    },
    { ignore },
  );
}

test("the login in a cluster's first URL is used for every node", async () => {
  const login = ODD_LOGINS[0]!;
  await addUser(cluster().ports, login);
  for (const port of cluster().ports) {
    const server = await RespClient.connect(port);
    await server.call("ACL", "SETUSER", "default", "off");
    await server.close();
  }
  const bq = new BabelQueue(redis({ cluster: [withLogin(cluster().url, login)] }));
  // The hash tags spread the queues over the nodes, which now refuse anonymous clients.
  for (const queue of ["{a}", "{b}", "{c}", "{d}", "{e}", "{f}"]) {
    await bq.publish(URN, {}, { queue });
  }
  await bq.close();
}, { ignore });
