/**
 * Tests logging in with a URL whose user, password and virtual host contain reserved and non-ASCII
 * characters (`transports/rabbitmq/options.ts`).
 *
 * @module
 * @level long
 */

import { BabelQueue } from "@bq/core";
import { rabbitmq } from "@bq/rabbitmq";
import assert from "node:assert/strict";
import { bytes } from "../../../fixtures/bytes.ts";
import {
  absentRabbitmq,
  brokerOfFile,
  ODD_LOGINS,
  startRabbitmq,
  withLogin,
} from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";

const ignore = await absentRabbitmq({ own: true });
const broker = brokerOfFile(ignore, () => startRabbitmq({ own: true }));
const URN = "urn:babel:orders:created";
/** One virtual host for each of `ODD_LOGINS`. */
const VHOSTS = ["/ö", "a%41/b+c", "明?#@"];

/** Formats text as an Erlang binary of UTF-8 bytes, which does not depend on the locale. */
function toErlang(text: string): string {
  return `<<${bytes(text).join(",")}>>`;
}

test(
  "a client logs in with a percent-encoded user, password and virtual host, but not with a wrong password",
  async () => {
    for (const [index, [user, password]] of ODD_LOGINS.entries()) {
      const vhost = VHOSTS[index]!;
      await broker().ctl(
        "eval",
        `rabbit_auth_backend_internal:add_user(${toErlang(user)}, ${toErlang(password)}, ` +
          `<<"test">>),` +
          `rabbit_vhost:add(${toErlang(vhost)}, <<"test">>),` +
          `rabbit_auth_backend_internal:set_permissions(${toErlang(user)}, ${toErlang(vhost)}, ` +
          `<<".*">>, <<".*">>, <<".*">>, <<"test">>).`,
      );

      const loginUrl = withLogin(broker().url, [user, password]).replace(/\/$/, "");
      const url = `${loginUrl}/${encodeURIComponent(vhost)}`;
      const bq = new BabelQueue(rabbitmq(url), { deadLetter: true });
      bq.handle(URN, () => {});
      await bq.publish(URN, {});
      const { handled } = await bq.consume({ maxMessages: 1, waitMs: 30_000 });
      assert.equal(handled, 1, `the user '${user}' handled ${handled} messages`);
      await bq.close();

      // Append an "x" to the password.
      const wrongPassword = new BabelQueue(rabbitmq(url.replace("@127", "x@127")));
      await assert.rejects(
        wrongPassword.connect(),
        /ACCESS_REFUSED/,
        `expected ACCESS_REFUSED for '${user}'`,
      );
      await wrongPassword.close();
    }
  },
  { ignore },
);
