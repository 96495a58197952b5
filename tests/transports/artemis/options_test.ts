/**
 * Options that `artemis()` takes or refuses before anything is sent.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { artemis, type ArtemisOptions } from "@bq/artemis";
import { BabelQueueError } from "@bq/core";
import { resolveOptions } from "../../../transports/artemis/options.ts";
import { context } from "../../fixtures/context.ts";
import { test } from "../../fixtures/harness.ts";
import { once } from "node:events";
import type { AddressInfo } from "node:net";
import rhea from "rhea";

function refused(options: unknown, message: RegExp): void {
  assert.throws(() => artemis(options as ArtemisOptions), (error: unknown) => {
    assert.ok(error instanceof BabelQueueError);
    assert.equal(error.code, "invalid_option");
    assert.match(error.message, message);
    return true;
  });
}

test("artemis() refuses what cannot be, naming option, value and bound", () => {
  refused({ url: "amqp://localhost" }, /'url': it must be a URL of the form artemis:/);
  refused({ url: "artemis://" }, /'url'/);
  refused({ url: "localhost:5672" }, /'url'/);
  refused(
    "artemis://localhost/orders",
    /'url': .* no path or query after the port; set the queue in the BabelQueue options/,
  );
  refused("artemis://localhost?prefetch=5", /'url': unknown query parameter 'prefetch'/);
  refused({ url: 7 }, /'url' to 7/);
  refused({ idleTimeoutMs: 0 }, /'idleTimeoutMs' to 0/);
  refused({ idleTimeoutMs: "15" }, /'idleTimeoutMs' to '15'/);
  refused({ idleTimeoutMs: 2 ** 30 }, /'idleTimeoutMs' to 1073741824: it must be at most/);
  refused("artemis://user:p%w@host", /'url': .* percent-encoded/);
  refused({ scheduler: "yes" }, /'scheduler' to 'yes': it must be true or false/);
  refused({ clientOptions: { container_id: "" } }, /'clientOptions.container_id' to ''/);
  refused({ user: "u" }, /'user': unknown option; valid options are url, client, credentials/);
  refused({ credentials: { password: 7 } }, /'credentials': 'password' must be a string/);
  refused(
    { credentials: "secret" },
    /^Cannot use 'credentials': expected \{ username\?, password \}/,
  );
  refused(
    { clientOptions: true, url: "artemis+ssl://h" },
    /'clientOptions' to true: it must be an object/,
  );
  refused(
    { clientOptions: { ca: "" } },
    /'clientOptions.ca': TLS options require an artemis\+ssl:\/\/ URL/,
  );
  refused({ client: {} }, /'client' to an object: it must be a rhea connection/);
  refused({ host: "h" }, /'host': unknown option; valid options are url, client/);
  refused(null, /options/);
});

test("options of a dial are refused together with 'client'", () => {
  const connection = rhea.create_container().create_connection({ host: "h" } as never);
  refused({ client: connection, url: "artemis://h" }, /'url' together with 'client'/);
  refused({ client: connection, idleTimeoutMs: 5 }, /'idleTimeoutMs' together with 'client'/);
  assert.equal(
    artemis({ client: connection, scheduler: false }).capabilities.publishDelay.kind,
    "none",
  );
});

test("a refused URL is not repeated, since it may hold a password", () => {
  assert.throws(() => artemis("artemis//user:secret@host"), (error: Error) => {
    assert.doesNotMatch(error.message, /secret/);
    return true;
  });
});

test("user and password come from the URL, decoded, or from the option", () => {
  const login = (options: ArtemisOptions): unknown => resolveOptions(options).target.login;
  assert.deepEqual(login({ url: "artemis://us%40er:p%3Aw@h" }), {
    username: "us@er",
    password: "p:w",
  });
  const credentials = { username: "u", password: "" };
  assert.equal(login({ credentials }), credentials);
  const ask = (): { password: string } => ({ password: "p" });
  assert.equal(login({ url: "artemis://h", credentials: ask }), ask);
  assert.deepEqual(resolveOptions({}).target, {
    host: "localhost",
    port: 5672,
    tls: undefined,
    login: { username: undefined, password: undefined },
    open: {},
    idleTimeoutMs: 15_000,
  });
});

test("port 80 is port 80, however it is written", () => {
  for (const port of ["80", "080"]) {
    assert.equal(resolveOptions({ url: `artemis://h:${port}` }).target.port, 80);
  }
});

test("without a scheduler a delayed publish is refused, and the worker delays retries locally", async () => {
  const transport = artemis({ scheduler: false });
  assert.equal(transport.capabilities.publishDelay.kind, "none");
  assert.deepEqual(transport.policy.retryDelay, { kind: "local" });
  assert.deepEqual(artemis().policy.retryDelay, { kind: "native" });
  await transport.close();
});

test("the peer sees 'clientOptions' in the open frame", async () => {
  const peer = rhea.create_container();
  const opened = once(peer, "connection_open");
  peer.on("disconnected", () => {});
  const server = peer.listen({ host: "127.0.0.1", port: 0 });
  await once(server, "listening");
  const clientOptions = {
    container_id: "shop",
    hostname: "eu",
    max_frame_size: 4_096,
  } satisfies Partial<rhea.ConnectionOptions>;
  const transport = artemis({
    url: `artemis://127.0.0.1:${(server.address() as AddressInfo).port}`,
    clientOptions,
  });
  try {
    await transport.open(context());
    const [{ connection: { container_id, hostname, max_frame_size } }] = await opened;
    assert.deepEqual({ container_id, hostname, max_frame_size }, clientOptions);
  } finally {
    await transport.close();
    await once(server.close(), "close");
  }
});
