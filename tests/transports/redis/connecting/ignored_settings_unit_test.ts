/**
 * The warnings about settings that have no effect. Nothing is dialled.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { ignoredSettings } from "../../../../transports/redis/connecting/ignored_settings.ts";
import { resolveOptions } from "../../../../transports/redis/options.ts";
import { test } from "../../../fixtures/harness.ts";

const client = { call: () => Promise.resolve(null) };
const sentinel = { sentinels: [{ host: "s" }], name: "main" };

test("a setting without effect gets one warning, which quotes no value", () => {
  const rows: readonly (readonly [object, RegExp])[] = [
    [
      { connection: { host: "secret", port: 1, password: "secret" } },
      /'host', 'port' in .*default URL/,
    ],
    [{ clientOptions: { ...sentinel, db: 3 } }, /'db'.*default URL/],
    [{ connection: { url: "redis://:secret@h" } }, /setting 'url'/],
    [{ connection: client }, /pass it as 'client'/],
    [{ url: "redis://h/3", clientOptions: { db: 0 } }, /'db'.*overridden by the URL/],
    [{ url: "redis://:secret1@h", clientOptions: { password: "secret2" } }, /'password'/],
    [{ clientOptions: { database: 3 } }, /'database'/],
    [{ clientOptions: { socket: { tls: true } } }, /'socket.tls'.*rediss:/],
    [{ cluster: ["redis://h"], clientOptions: { redisOptions: { tls: {} } } }, /'redisOptions'/],
    [{ clientOptions: { ca: "secret" } }, /'ca'.*rediss:/],
    [{ clientOptions: { prefix: "secret" } }, /'prefix'.*keyPrefix/],
    [{ clientOptions: { socket: { path: "secret" } } }, /'socket.path'/],
    [{ clientOptions: { ssl: true } }, /'ssl'.*rediss:/],
    [{ url: "rediss://h", clientOptions: { tls: null } }, /not use TLS/],
    [{ cluster: ["rediss://h"], clientOptions: { tls: false } }, /not use TLS/],
    [{ cluster: ["redis://a", "rediss://b"] }, /not use TLS/],
    [{ cluster: ["redis://h?keyPrefix=secret"] }, /'clientOptions.keyPrefix'/],
    [{ cluster: ["redis://h/3"] }, /'db'/],
    [{ cluster: ["redis://h"], clientOptions: { host: "other", port: 6379 } }, /setting 'host' in/],
    [{ client, clientOptions: { keyPrefix: "secret" } }, /'keyPrefix'.*when you pass 'client'/],
  ];
  for (const [options, expected] of rows) {
    const warnings = ignoredSettings(resolveOptions(options));
    assert.equal(warnings.length, 1, JSON.stringify(options));
    assert.match(warnings[0]!, expected);
    assert.doesNotMatch(warnings[0]!, /secret/);
  }
  assert.deepEqual(resolveOptions({ url: "redis://h/0?db=3" }).unusedKeys, ["db"]);
});

test("a setting that applies, repeats the URL or is off gets no warning", () => {
  const rows: readonly object[] = [
    {},
    { clientOptions: sentinel },
    { connection: { host: "localhost", port: "6379", db: 0, password: "p" } },
    { connection: { host: "", db: null, ssl: false, tls: false, socket: {} } },
    { url: "redis://h", clientOptions: { url: "redis://h", db: 3, keyPrefix: "a:" } },
    { url: "rediss://h", clientOptions: { tls: { ca: "pem" }, socket: { tls: true } } },
    { url: "rediss://h", clientOptions: { tls: undefined } },
    { cluster: ["rediss://h/0"], clientOptions: { keyPrefix: "a:", tls: null } },
    { client, clientOptions: { keyPrefix: undefined } },
  ];
  for (const options of rows) assert.deepEqual(ignoredSettings(resolveOptions(options)), []);
});
