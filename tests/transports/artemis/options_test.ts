/**
 * Tests how `artemis()` validates and resolves its options (`transports/artemis/options.ts`). No
 * test needs a broker.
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

function resolveLogin(options: ArtemisOptions): unknown {
  return resolveOptions(options).target.login;
}

function createUnopenedConnection(): rhea.Connection {
  return rhea.create_container().create_connection({ host: "h" } as never);
}

function assertRefused(options: unknown, message: RegExp): void {
  assert.throws(() => artemis(options as ArtemisOptions), (error: unknown) => {
    assert.ok(error instanceof BabelQueueError, `artemis() threw ${error}`);
    assert.equal(error.code, "invalid_option");
    assert.match(error.message, message);
    return true;
  });
}

const INVALID_OPTIONS: readonly { what: string; options: unknown; error: RegExp }[] = [
  {
    what: "an amqp:// URL",
    options: { url: "amqp://localhost" },
    error: /'url': it must be a URL of the form artemis:/,
  },
  { what: "a URL without a host", options: { url: "artemis://" }, error: /'url'/ },
  { what: "a URL without a scheme", options: { url: "localhost:5672" }, error: /'url'/ },
  {
    what: "a URL with a path",
    options: "artemis://localhost/orders",
    error: /'url': .* no path or query after the port; set the queue in the BabelQueue options/,
  },
  {
    what: "an unknown query parameter",
    options: "artemis://localhost?prefetch=5",
    error: /'url': unknown query parameter 'prefetch'/,
  },
  { what: "a URL that is a number", options: { url: 7 }, error: /'url' to 7/ },
  {
    what: "an idleTimeoutMs of zero",
    options: { idleTimeoutMs: 0 },
    error: /'idleTimeoutMs' to 0/,
  },
  {
    what: "an idleTimeoutMs that is a string",
    options: { idleTimeoutMs: "15" },
    error: /'idleTimeoutMs' to '15'/,
  },
  {
    what: "an idleTimeoutMs that overflows a timer when doubled",
    options: { idleTimeoutMs: 2 ** 30 },
    error: /'idleTimeoutMs' to 1073741824: it must be at most/,
  },
  {
    what: "a password with invalid percent-encoding",
    options: "artemis://user:p%w@host",
    error: /'url': .* percent-encoded/,
  },
  {
    what: "a scheduler that is not a boolean",
    options: { scheduler: "yes" },
    error: /'scheduler' to 'yes': it must be true or false/,
  },
  {
    what: "an empty container_id",
    options: { clientOptions: { container_id: "" } },
    error: /'clientOptions.container_id' to ''/,
  },
  {
    what: "the unknown option 'user'",
    options: { user: "u" },
    error: /'user': unknown option; valid options are url, client, credentials/,
  },
  {
    what: "a password that is a number",
    options: { credentials: { password: 7 } },
    error: /'credentials': 'password' must be a string/,
  },
  {
    what: "credentials that are a string",
    options: { credentials: "secret" },
    error: /^Cannot use 'credentials': expected \{ username\?, password \}/,
  },
  {
    what: "clientOptions that are not an object",
    options: { clientOptions: true, url: "artemis+ssl://h" },
    error: /'clientOptions' to true: it must be an object/,
  },
  {
    what: "a TLS option without a TLS URL",
    options: { clientOptions: { ca: "" } },
    error: /'clientOptions.ca': TLS options require an artemis\+ssl:\/\/ URL/,
  },
  {
    what: "a client that is not a rhea connection",
    options: { client: {} },
    error: /'client' to an object: it must be a rhea connection/,
  },
  {
    what: "the unknown option 'host'",
    options: { host: "h" },
    error: /'host': unknown option; valid options are url, client/,
  },
  { what: "null as its options", options: null, error: /options/ },
];

for (const { what, options, error } of INVALID_OPTIONS) {
  test(`artemis() refuses ${what}, and names the problem`, () => {
    assertRefused(options, error);
  });
}

test("artemis() refuses connection options together with 'client'", () => {
  const connection = createUnopenedConnection();
  assertRefused({ client: connection, url: "artemis://h" }, /'url' together with 'client'/);
  assertRefused({ client: connection, idleTimeoutMs: 5 }, /'idleTimeoutMs' together with 'client'/);
});

test("artemis() accepts 'scheduler' together with 'client'", () => {
  const connection = createUnopenedConnection();
  assert.equal(
    artemis({ client: connection, scheduler: false }).capabilities.publishDelay.kind,
    "none",
  );
});

test("the error for an invalid URL does not contain the URL's password", () => {
  assert.throws(() => artemis("artemis//user:secret@host"), (error: Error) => {
    assert.doesNotMatch(error.message, /secret/);
    return true;
  });
});

test("the username and password in a URL are percent-decoded", () => {
  assert.deepEqual(resolveLogin({ url: "artemis://us%40er:p%3Aw@h" }), {
    username: "us@er",
    password: "p:w",
  });
});

test("a 'credentials' object is used as the login, even with an empty password", () => {
  const credentials = { username: "u", password: "" };
  assert.equal(resolveLogin({ credentials }), credentials);
});

test("a 'credentials' function is used as the login", () => {
  const getCredentials = (): { password: string } => ({ password: "p" });
  assert.equal(resolveLogin({ url: "artemis://h", credentials: getCredentials }), getCredentials);
});

test("without options, the target is localhost:5672 with no TLS and no login", () => {
  assert.deepEqual(resolveOptions({}).target, {
    host: "localhost",
    port: 5672,
    tls: undefined,
    login: { username: undefined, password: undefined },
    open: {},
    idleTimeoutMs: 15_000,
  });
});

for (const port of ["80", "080"]) {
  test(`a URL with the port '${port}' resolves to port 80, not to the default port`, () => {
    assert.equal(resolveOptions({ url: `artemis://h:${port}` }).target.port, 80);
  });
}

test("with 'scheduler: false', a delayed publish is refused, and the policy delays retries locally", async () => {
  const peer = rhea.create_container();
  peer.on("disconnected", () => {});
  const server = peer.listen({ host: "127.0.0.1", port: 0 });
  await once(server, "listening");
  const url = `artemis://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const transport = artemis({ url, scheduler: false });
  try {
    assert.equal(transport.capabilities.publishDelay.kind, "none");
    assert.deepEqual(transport.policy.retryDelay, { kind: "local" });
    await transport.open(context());
    await assert.rejects(transport.publish("q", [{ body: new Uint8Array(1), delayMs: 1_000 }]), {
      code: "unsupported",
      message: /'scheduler: false'/,
    });
  } finally {
    await transport.close();
    await once(server.close(), "close");
  }
});

test("by default, the policy lets the broker delay retries", () => {
  assert.deepEqual(artemis().policy.retryDelay, { kind: "native" });
});

test("open() sends 'clientOptions' to the server in the AMQP open frame", async () => {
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
