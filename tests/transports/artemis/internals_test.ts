/**
 * Tests `transports/artemis/internals.ts` on a simulated version of rhea, the AMQP client, that is
 * missing undocumented members. The transport must refuse to start without a required member, and
 * tolerate the absence of an optional member.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Socket } from "node:net";
import { artemis } from "@bq/artemis";
import rhea from "rhea";
import type { RheaConnection } from "../../../transports/artemis/client.ts";
import { coalesceWrites, destroySocket } from "../../../transports/artemis/internals.ts";
import { context } from "../../fixtures/context.ts";
import { test } from "../../fixtures/harness.ts";

/** For each required member, the overrides that remove it from a session or leave it empty. */
const SESSION_OVERRIDES: Readonly<Record<string, (session: rhea.Session) => object>> = {
  on_transfer: () => ({ on_transfer: undefined }),
  incoming: () => ({ incoming: {} }),
  credit: (session) => ({
    attach_sender: () => Object.assign(session.open_sender("q"), { credit: undefined }),
  }),
};

for (const [member, overridesFor] of Object.entries(SESSION_OVERRIDES)) {
  test(`open() rejects a client without '${member}', and names the tested rhea version`, async () => {
    const client = rhea.create_container().create_connection({ host: "127.0.0.1", port: 1 });
    const createSession = client.create_session.bind(client);
    client.create_session = () => {
      const session = createSession();
      return Object.assign(Object.create(session), overridesFor(session));
    };
    await assert.rejects(artemis({ client }).open(context()), {
      fatal: true,
      message: /Cannot use this version of rhea: .* use rhea 3\.0/,
    });
  });
}

test("without '_process' and 'abort_socket', a connection is left unchanged and its socket is still destroyed", () => {
  const connection = {} as RheaConnection;
  const socket = new Socket();
  coalesceWrites(connection, () => socket);
  destroySocket(connection, socket);
  assert.deepEqual(connection, {});
  assert.equal(socket.destroyed, true);
});
