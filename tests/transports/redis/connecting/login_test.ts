/**
 * Logins from the URL.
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

const LOGINS: readonly Login[] = [...ODD_LOGINS, ["a@b:c/d%e+f#g?h&i=j", "pass word"]];

test("every user and password that a URL can carry logs in, percent-encoded", async () => {
  for (const login of LOGINS) {
    await addUser([broker().port], login);
    const bq = new BabelQueue(redis(withLogin(broker().url, login)));
    await bq.publish(URN, {});
    await bq.close();
    const wrong = new BabelQueue(redis(withLogin(broker().url, [login[0], `${login[1]}x`])));
    await assert.rejects(wrong.connect(), /WRONGPASS/);
    await wrong.close();
  }
}, { ignore });

test("the error of a refused login does not hold the password", async () => {
  const bq = new BabelQueue(redis(withLogin(broker().url, ["nobody", "hunter2"])));
  const shown = inspect(await bq.connect().catch((error) => error), { depth: 9 });
  assert.doesNotMatch(shown, /hunter2/);
  assert.match(shown, /WRONGPASS/);
  await bq.close();
}, { ignore });

test("credentials warn of a password in the URL, and keep its user without a warning", async () => {
  const [username, password] = ODD_LOGINS[0]!;
  await addUser([broker().port], [username, password]);
  for (const [inUrl, expected] of [["old", ["setting"]], ["", []]] as const) {
    const codes: string[] = [];
    const url = withLogin(broker().url, [username, inUrl]);
    const bq = new BabelQueue(redis({ url, credentials: { password } }), {
      onEvent: (event) => void (event.type === "warning" && codes.push(event.code)),
    });
    await bq.connect().finally(() => bq.close());
    assert.deepEqual(codes, expected);
  }
}, { ignore });

test("the user of a cluster's first URL logs in to every node", async () => {
  const login = ODD_LOGINS[0]!;
  await addUser(cluster().ports, login);
  for (const port of cluster().ports) {
    const server = await RespClient.connect(port);
    await server.call("ACL", "SETUSER", "default", "off");
    await server.close();
  }
  const bq = new BabelQueue(redis({ cluster: [withLogin(cluster().url, login)] }));
  for (const queue of ["{a}", "{b}", "{c}", "{d}", "{e}", "{f}"]) {
    await bq.publish(URN, {}, { queue });
  }
  await bq.close();
}, { ignore });
