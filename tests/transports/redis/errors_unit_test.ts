/**
 * The classification of error texts.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import {
  connectionError,
  type ErrorKind,
  errorKindOf,
  isTemporaryRefusal,
  shouldRetrySettlement,
} from "../../../transports/redis/errors.ts";
import { test } from "../../fixtures/harness.ts";

/** Wraps an error of a script as Redis 6.2 does. */
const wrapped = (text: string): string =>
  `ERR Error running script (call to f_0123): @user_script:31: @user_script: 31: -${text}`;

const TEXTS: readonly (readonly [text: string, kind: ErrorKind])[] = [
  ["READONLY You can't write against a read only replica.", "redial"],
  ["-READONLY You can't write against a read only replica.", "redial"],
  [wrapped("READONLY You can't write against a read only replica."), "redial"],
  [
    "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)",
    "redial",
  ],
  ["LOADING Redis is loading the dataset in memory", "redial"],
  [
    "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.",
    "redial",
  ],
  ["CLUSTERDOWN Hash slot not served", "moving"],
  ["TRYAGAIN Multiple keys request during rehashing of slot", "moving"],
  ["Too many Cluster redirections. Last error: ReplyError: TRYAGAIN Multiple keys", "moving"],
  ["MISCONF Redis is configured to save RDB snapshots", "later"],
  [wrapped("MISCONF Redis is configured to save RDB snapshots"), "later"],
  ["BUSY Redis is busy running a script", "later"],
  ["ERR max number of clients reached", "later"],
  ["OOM command not allowed when used memory > 'maxmemory'.", "full"],
  [wrapped("OOM command not allowed when used memory > 'maxmemory'."), "full"],
  ["WRONGPASS invalid username-password pair or user is disabled.", "fatal"],
  ["NOAUTH Authentication required.", "fatal"],
  ["NOPERM this user has no permissions to run the 'evalsha' command", "fatal"],
  ["WRONGTYPE Operation against a key holding the wrong kind of value", "refused"],
  ["Connection is closed.", "lost"],
  ["Stream isn't writeable and enableOfflineQueue options is false", "unsent"],
];

test("every error text of a server or a client has its kind", () => {
  for (const [text, kind] of TEXTS) assert.equal(errorKindOf(new Error(text)), kind, text);
});

test("a settle is retried after a temporary refusal; on a full server only an ack is", () => {
  assert.equal(shouldRetrySettlement("MISCONF no", true), true);
  assert.equal(shouldRetrySettlement(wrapped("READONLY no"), true), true);
  assert.equal(shouldRetrySettlement("OOM no", false), true);
  assert.equal(shouldRetrySettlement("OOM no", true), false);
  assert.equal(shouldRetrySettlement("WRONGTYPE no", false), false);
});

test("a publish is sent again only where nothing can have been written", () => {
  const later = (text: string): boolean => isTemporaryRefusal(new Error(text));
  assert.equal(later("READONLY no"), true);
  assert.equal(later("TRYAGAIN no"), true);
  assert.equal(later("Connection is closed."), false);
  assert.equal(later("OOM no"), false);
});

test("an error gives advice, and names no client option that the user did not set", () => {
  const said = (text: string): string => connectionError("reach Redis", new Error(text)).message;
  const retries = 'Reached the max retries per request limit (which is 0). Refer to "maxRetries"';
  assert.equal(said(retries), "Cannot reach Redis: the connection was lost before Redis replied");
  assert.match(said("… enableOfflineQueue options is false"), /: there is no connection$/);
  assert.match(said("NOAUTH HELLO must be called"), /redis:\/\/user:password@host/);
  assert.match(
    said('Protocol error, got "H" as reply type byte'),
    /does not speak the Redis protocol/,
  );
  assert.match(
    said('Unknown RESP type 65 "A". Please report this.'),
    /does not speak the Redis protocol/,
  );
});
