/**
 * Tests how `transports/redis/errors.ts` classifies and rewords the errors of Redis and its
 * clients. An error's _kind_ decides how the transport reacts; `ErrorKind` describes each kind.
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

/** Wraps a script's error as Redis 6.2 does. */
const asScriptError = (text: string): string =>
  `ERR Error running script (call to f_0123): @user_script:31: @user_script: 31: -${text}`;

const KIND_CASES: readonly { text: string; kind: ErrorKind }[] = [
  { text: "READONLY You can't write against a read only replica.", kind: "redial" },
  { text: "-READONLY You can't write against a read only replica.", kind: "redial" },
  { text: asScriptError("READONLY You can't write against a read only replica."), kind: "redial" },
  {
    text:
      "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)",
    kind: "redial",
  },
  { text: "LOADING Redis is loading the dataset in memory", kind: "redial" },
  {
    text: "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.",
    kind: "redial",
  },
  { text: "CLUSTERDOWN Hash slot not served", kind: "moving" },
  { text: "TRYAGAIN Multiple keys request during rehashing of slot", kind: "moving" },
  {
    text: "Too many Cluster redirections. Last error: ReplyError: TRYAGAIN Multiple keys",
    kind: "moving",
  },
  { text: "MISCONF Redis is configured to save RDB snapshots", kind: "later" },
  { text: asScriptError("MISCONF Redis is configured to save RDB snapshots"), kind: "later" },
  { text: "BUSY Redis is busy running a script", kind: "later" },
  { text: "ERR max number of clients reached", kind: "later" },
  { text: "OOM command not allowed when used memory > 'maxmemory'.", kind: "full" },
  { text: asScriptError("OOM command not allowed when used memory > 'maxmemory'."), kind: "full" },
  { text: "WRONGPASS invalid username-password pair or user is disabled.", kind: "fatal" },
  { text: "NOAUTH Authentication required.", kind: "fatal" },
  { text: "NOPERM this user has no permissions to run the 'evalsha' command", kind: "fatal" },
  { text: "WRONGTYPE Operation against a key holding the wrong kind of value", kind: "refused" },
  { text: "Connection is closed.", kind: "lost" },
  { text: "Stream isn't writeable and enableOfflineQueue options is false", kind: "unsent" },
];

for (const { text, kind } of KIND_CASES) {
  test(`errorKindOf() returns '${kind}' for "${text}"`, () => {
    assert.equal(errorKindOf(new Error(text)), kind);
  });
}

// A settlement is retried after a temporary refusal. After OOM, only an acknowledgement is.
const SETTLEMENT_CASES = [
  { text: "MISCONF no", writesMessage: true, isRetried: true },
  { text: asScriptError("READONLY no"), writesMessage: true, isRetried: true },
  { text: "OOM no", writesMessage: false, isRetried: true },
  { text: "OOM no", writesMessage: true, isRetried: false },
  { text: "WRONGTYPE no", writesMessage: false, isRetried: false },
];

for (const { text, writesMessage, isRetried } of SETTLEMENT_CASES) {
  const what = writesMessage ? "a settlement that writes a message" : "an acknowledgement";
  test(`shouldRetrySettlement() is ${isRetried} for ${what} after "${text}"`, () => {
    assert.equal(shouldRetrySettlement(text, writesMessage), isRetried);
  });
}

// A publish is resent after a temporary refusal, so that must imply that nothing was written.
const PUBLISH_CASES = [
  { text: "READONLY no", isTemporary: true },
  { text: "TRYAGAIN no", isTemporary: true },
  { text: "Connection is closed.", isTemporary: false },
  { text: "OOM no", isTemporary: false },
];

for (const { text, isTemporary } of PUBLISH_CASES) {
  test(`isTemporaryRefusal() is ${isTemporary} for "${text}"`, () => {
    assert.equal(isTemporaryRefusal(new Error(text)), isTemporary);
  });
}

function messageFor(nativeText: string): string {
  return connectionError("reach Redis", new Error(nativeText)).message;
}

test("connectionError() rewords errors that name a client option which the user did not set", () => {
  const retryLimit =
    'Reached the max retries per request limit (which is 0). Refer to "maxRetries"';
  assert.equal(
    messageFor(retryLimit),
    "Cannot reach Redis: the connection was lost before Redis replied",
  );
  assert.match(messageFor("… enableOfflineQueue options is false"), /: there is no connection$/);
});

const ADVICE_CASES = [
  { text: "OOM command not allowed", advice: /dead-letter queues, such as '<queue>\.dlq'/ },
  { text: asScriptError("OOM command not allowed"), advice: /dead-letter queues/ },
  { text: "NOAUTH HELLO must be called", advice: /redis:\/\/user:password@host/ },
  {
    text: 'Protocol error, got "H" as reply type byte',
    advice: /does not speak the Redis protocol/,
  },
  {
    text: 'Unknown RESP type 65 "A". Please report this.',
    advice: /does not speak the Redis protocol/,
  },
];

for (const { text, advice } of ADVICE_CASES) {
  test(`connectionError() adds advice to '${text}'`, () => {
    assert.match(messageFor(text), advice);
  });
}
