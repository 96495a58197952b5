/**
 * Tests the errors and warnings about settings that have no effect
 * (`transports/redis/connecting/ignored_settings.ts`). No test opens a connection.
 *
 * The word "secret" marks the values that a message must not quote.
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

interface Row {
  readonly what: string;
  readonly options: object;
  readonly warning: RegExp;
  /** True if the setting causes only a warning. */
  readonly isAccepted?: boolean;
}

const IGNORED_SETTINGS: readonly Row[] = [
  {
    what: "tuning alongside `client`",
    options: { client, clientOptions: { connectTimeout: 3_000 } },
    warning: /'connectTimeout'/,
    isAccepted: true,
  },
  {
    what: "tuning in `redisOptions`",
    options: { cluster: ["redis://h"], clientOptions: { redisOptions: { keepAlive: 1 } } },
    warning: /'redisOptions'/,
    isAccepted: true,
  },
  {
    what: "`db` in the query, if the path has another database",
    options: { url: "redis://h/0?db=3" },
    warning: /'db' has no effect in the URL's query/,
  },
  {
    what: "`database` in the query",
    options: { url: "redis://h?database=3" },
    warning: /'database'/,
  },
  {
    what: "`prefix` in a cluster URL",
    options: { cluster: ["redis://h?prefix=secret"] },
    warning: /set the option 'prefix'/,
  },
  {
    what: "a certificate in the query of a URL without TLS",
    options: { url: "redis://h?ssl_ca_certs=secret" },
    warning: /'ssl_ca_certs'.*rediss:/,
  },
  {
    what: "`tls` with `enableTLSForSentinelMode: false`",
    options: { clientOptions: { ...sentinel, tls: {}, enableTLSForSentinelMode: false } },
    warning: /master would not use TLS/,
  },
  {
    what: "a host and port that the default URL overrides",
    options: { clientOptions: { host: "secret", port: 1, password: "secret" } },
    warning: /'host', 'port' in .*default URL/,
  },
  {
    what: "a Sentinel database that the default URL overrides",
    options: { clientOptions: { ...sentinel, db: 3 } },
    warning: /'db'.*default URL/,
  },
  {
    what: "a URL in `clientOptions`",
    options: { clientOptions: { url: "redis://:secret@h" } },
    warning: /setting 'url'/,
  },
  {
    what: "a client in `clientOptions`",
    options: { clientOptions: client },
    warning: /pass it as 'client'/,
  },
  {
    what: "a database that the URL overrides",
    options: { url: "redis://h/3", clientOptions: { db: 0 } },
    warning: /'db'.*overridden by the URL/,
  },
  {
    what: "a password that the URL overrides",
    options: { url: "redis://:secret1@h", clientOptions: { password: "secret2" } },
    warning: /'password'/,
    isAccepted: true,
  },
  { what: "`database`", options: { clientOptions: { database: 3 } }, warning: /'database'/ },
  {
    what: "`socket.tls`",
    options: { clientOptions: { socket: { tls: true } } },
    warning: /'socket.tls'.*rediss:/,
  },
  {
    what: "`redisOptions` on a cluster",
    options: { cluster: ["redis://h"], clientOptions: { redisOptions: { tls: {} } } },
    warning: /'redisOptions'/,
  },
  {
    what: "`ca` outside `tls`",
    options: { clientOptions: { ca: "secret" } },
    warning: /'ca'.*rediss:/,
  },
  {
    what: "`prefix`",
    options: { clientOptions: { prefix: "secret" } },
    warning: /'prefix'.*keyPrefix/,
  },
  {
    what: "`socket.path`",
    options: { clientOptions: { socket: { path: "secret" } } },
    warning: /'socket.path'/,
  },
  { what: "`ssl`", options: { clientOptions: { ssl: true } }, warning: /'ssl'.*rediss:/ },
  {
    what: "`tls: null` with a rediss:// URL",
    options: { url: "rediss://h", clientOptions: { tls: null } },
    warning: /not use TLS/,
  },
  {
    what: "`tls: false` with a rediss:// cluster",
    options: { cluster: ["rediss://h"], clientOptions: { tls: false } },
    warning: /not use TLS/,
  },
  {
    what: "a cluster with TLS only in its second URL",
    options: { cluster: ["redis://a", "rediss://b"] },
    warning: /not use TLS/,
  },
  {
    what: "`keyPrefix` in a cluster URL",
    options: { cluster: ["redis://h?keyPrefix=secret"] },
    warning: /'clientOptions.keyPrefix'/,
  },
  { what: "a database in a cluster URL", options: { cluster: ["redis://h/3"] }, warning: /'db'/ },
  {
    what: "a host that no cluster URL has",
    options: { cluster: ["redis://h"], clientOptions: { host: "other", port: 6379 } },
    warning: /setting 'host' in/,
  },
  {
    what: "`keyPrefix` alongside `client`",
    options: { client, clientOptions: { keyPrefix: "secret" } },
    warning: /'keyPrefix'.*when you pass 'client'/,
  },
];
for (const { what, options, warning, isAccepted = false } of IGNORED_SETTINGS) {
  const verb = isAccepted ? "warns about" : "refuses";
  test(`ignoredSettings() ${verb} ${what}, and quotes no value`, () => {
    const settings = ignoredSettings(resolveOptions(options));
    assert.deepEqual(settings.map(({ isRefused }) => isRefused), [!isAccepted]);
    assert.match(settings[0]!.message, warning);
    assert.doesNotMatch(settings[0]!.message, /secret/);
  });
}

test("`ssl` in the query turns TLS on, unless it is false", () => {
  assert.equal(resolveOptions({ url: "redis://h?ssl=True" }).server["tls"], true);
  assert.equal(resolveOptions({ url: "redis://h?ssl=required" }).server["tls"], true);
  assert.equal(resolveOptions({ url: "redis://h?ssl=false" }).server["tls"], undefined);
  assert.equal(resolveOptions({ url: "redis://h?ssl=None" }).server["tls"], undefined);
});

const HARMLESS_SETTINGS: readonly { what: string; options: object }[] = [
  { what: "empty options", options: {} },
  { what: "Sentinels with `tls`", options: { clientOptions: { ...sentinel, tls: {} } } },
  {
    what: "another client's query keys that agree with the URL",
    options: { url: "rediss://h/3?database=3&ssl_cert_reqs=required" },
  },
  {
    what: "a certificate setting in a query that turns TLS off",
    options: { url: "redis://h?ssl=false&ssl_cert_reqs=none" },
  },
  { what: "an empty certificate setting", options: { url: "redis://h?ssl_ca_certs=" } },
  { what: "Sentinel settings", options: { clientOptions: sentinel } },
  {
    what: "settings that repeat the default URL",
    options: { clientOptions: { host: "localhost", port: "6379", db: 0, password: "p" } },
  },
  {
    what: "settings that are empty or off",
    options: { clientOptions: { host: "", db: null, ssl: false, tls: false, socket: {} } },
  },
  {
    what: "settings that repeat or add to the URL",
    options: { url: "redis://h", clientOptions: { url: "redis://h", db: 3, keyPrefix: "a:" } },
  },
  {
    what: "TLS settings with a rediss:// URL",
    options: { url: "rediss://h", clientOptions: { tls: { ca: "pem" }, socket: { tls: true } } },
  },
  {
    what: "`tls: undefined` with a rediss:// URL",
    options: { url: "rediss://h", clientOptions: { tls: undefined } },
  },
  {
    what: "database 0, `keyPrefix` and `tls: null` on a cluster",
    options: { cluster: ["rediss://h/0"], clientOptions: { keyPrefix: "a:", tls: null } },
  },
  {
    what: "an undefined setting alongside `client`",
    options: { client, clientOptions: { keyPrefix: undefined } },
  },
];
for (const { what, options } of HARMLESS_SETTINGS) {
  test(`ignoredSettings() does not report ${what}`, () => {
    assert.deepEqual(ignoredSettings(resolveOptions(options)), []);
  });
}
