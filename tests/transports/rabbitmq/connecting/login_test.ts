/**
 * Users, passwords and virtual hosts with every character that a URL can carry.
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

/** A text as Erlang takes it whatever the locale. */
function binary(text: string): string {
  return `<<${bytes(text).join(",")}>>`;
}

test(
  "every user, password and virtual host that a URL can carry is used, percent-encoded",
  async () => {
    for (const [at, [user, password]] of ODD_LOGINS.entries()) {
      const vhost = ["/ö", "a%41/b+c", "明?#@"][at]!;
      await broker().ctl(
        "eval",
        `rabbit_auth_backend_internal:add_user(${binary(user)}, ${binary(password)}, <<"test">>),` +
          `rabbit_vhost:add(${binary(vhost)}, <<"test">>),` +
          `rabbit_auth_backend_internal:set_permissions(${binary(user)}, ${binary(vhost)}, ` +
          `<<".*">>, <<".*">>, <<".*">>, <<"test">>).`,
      );
      const url = `${withLogin(broker().url, [user, password]).replace(/\/$/, "")}/${
        encodeURIComponent(vhost)
      }`;
      const bq = new BabelQueue(rabbitmq(url), { deadLetter: true });
      bq.handle(URN, () => {});
      await bq.publish(URN, {});
      assert.equal((await bq.consume({ maxMessages: 1, waitMs: 30_000 })).handled, 1);
      await bq.close();
      const wrong = new BabelQueue(rabbitmq(url.replace("@127", "x@127")));
      await assert.rejects(wrong.connect(), /ACCESS_REFUSED/);
      await wrong.close();
    }
  },
  { ignore },
);
