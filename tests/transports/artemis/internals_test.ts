/**
 * The transport on a version of rhea that lacks undocumented members.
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

const CHANGES: Readonly<Record<string, (session: rhea.Session) => object>> = {
  on_transfer: () => ({ on_transfer: undefined }),
  incoming: () => ({ incoming: {} }),
  credit: (session) => ({
    attach_sender: () => Object.assign(session.open_sender("q"), { credit: undefined }),
  }),
};

for (const [member, change] of Object.entries(CHANGES)) {
  test(`a client without '${member}' is refused at the start, with the tested version`, async () => {
    const client = rhea.create_container().create_connection({ host: "127.0.0.1", port: 1 });
    const createSession = client.create_session.bind(client);
    client.create_session = () => {
      const session = createSession();
      return Object.assign(Object.create(session), change(session));
    };
    await assert.rejects(artemis({ client }).open(context()), {
      fatal: true,
      message: /Cannot use this version of rhea: .* use rhea 3\.0/,
    });
  });
}

test("a connection without '_process' and 'abort_socket' stays as it is, and its socket is destroyed", () => {
  const connection = {} as RheaConnection;
  const socket = new Socket();
  coalesceWrites(connection, () => socket);
  destroySocket(connection, socket);
  assert.deepEqual([connection, socket.destroyed], [{}, true]);
});
