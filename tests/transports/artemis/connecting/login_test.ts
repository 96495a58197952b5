/**
 * Logins with user and password, in the URL and by option.
 *
 * @module
 * @level short
 */

import { BabelQueue } from "@bq/core";
import type { TransportEvent } from "@bq/core/transport";
import { artemis } from "@bq/artemis";
import assert from "node:assert/strict";
import {
  absentArtemis,
  brokerOfFile,
  ODD_LOGINS,
  startArtemis,
  withLogin,
} from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { openTransport } from "../harness.ts";

const ignore = await absentArtemis({ own: true });
const broker = brokerOfFile(ignore, () => startArtemis({ own: true }));
const URN = "urn:babel:orders:created";

test("every user and password that a URL can carry logs in, percent-encoded", async () => {
  for (const login of ODD_LOGINS) {
    const url = withLogin(broker().usersUrl!, login);
    const bq = new BabelQueue(artemis(url));
    await bq.publish(URN, {});
    await bq.close();
    const [username, password] = login;
    const plain = broker().usersUrl!.replace(/test:test@/, "");
    const byOption = new BabelQueue(artemis({ url: plain, credentials: { username, password } }));
    await byOption.publish(URN, {});
    await byOption.close();
  }
  assert.ok(ODD_LOGINS.length > 0);
}, { ignore });

test("'credentials' wins over the login of the URL, with a warning", async () => {
  const url = withLogin(broker().usersUrl!, ["nobody", "wrong"]);
  const events: TransportEvent[] = [];
  const credentials = { username: "test", password: "test" };
  const transport = await openTransport({ url, credentials }, {
    emit: (event) => events.push(event),
  });
  await transport.close();
  const message =
    "the username and password in the URL are ignored, because the option 'credentials' is set";
  assert.deepEqual(events, [{ type: "warning", code: "setting", message }, { type: "connected" }]);
}, { ignore });
