/**
 * Tests logins from the URL and from the option `credentials` (`transports/artemis/options.ts` and
 * `connecting/dial.ts`).
 *
 * `usersUrl` is the broker's port that checks passwords. It accepts `test:test`, and `ODD_LOGINS`,
 * whose usernames and passwords contain special characters.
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

test(
  "a login with special characters works both percent-encoded in the URL and in 'credentials'",
  async () => {
    for (const login of ODD_LOGINS) {
      const url = withLogin(broker().usersUrl!, login);
      const byUrl = new BabelQueue(artemis(url));
      await assert.doesNotReject(byUrl.publish(URN, {}), `the URL with ${JSON.stringify(login)}`);
      await byUrl.close();

      const [username, password] = login;
      const urlWithoutLogin = broker().usersUrl!.replace(/test:test@/, "");
      const byOption = new BabelQueue(
        artemis({ url: urlWithoutLogin, credentials: { username, password } }),
      );
      await assert.doesNotReject(
        byOption.publish(URN, {}),
        `'credentials' with ${JSON.stringify(login)}`,
      );
      await byOption.close();
    }
    assert.ok(ODD_LOGINS.length > 0, "there are no logins to test");
  },
  { ignore },
);

test("'credentials' overrides the URL's login, with a warning", async () => {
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
