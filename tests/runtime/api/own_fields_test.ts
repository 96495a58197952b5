// deno-lint-ignore-file no-explicit-any
/**
 * Pins the members of `MessageContext` (`runtime/api/context.ts`) and `PublishMessage`
 * (`runtime/publish/publish_plugins.ts`).
 *
 * A new member can collide with a field that a user's plugin sets, so it needs a setter or a `~`
 * prefix.
 *
 * @module
 * @level unit
 */

import { Jobs } from "@bq/core/jobs";
import assert from "node:assert/strict";
import { MessageContext } from "../../../runtime/api/context.ts";
import { PublishMessage } from "../../../runtime/publish/publish_plugins.ts";
import { withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const URN = "urn:babel:users:export";

const membersOf = (type: { prototype: object }) =>
  new Set(Object.getOwnPropertyNames(type.prototype));
const names = (text: string) => new Set(text.split(/\s+/));

test("MessageContext has exactly the pinned members", () => {
  assert.deepEqual(
    membersOf(MessageContext),
    names(`constructor urn queue messageId traceId traceIdIsNew attempt headers key schedule replay
      signal envelope data delivery bigint limits checkKeys emit untilAborted leaveSlot beforeMark
      turn hasUserMiddleware lastWrite untimed cleanErrors withRedactedErrors redactError
      keepingTrace with withoutReplay ~run ~origin ~waitingJobs ~encryption ~copyFor
      ~extendedMeta ~isPushed ~setBeforeMark ~addOutputCheck ~checkOutput`),
  );
});

test("PublishMessage has exactly the pinned members", () => {
  assert.deepEqual(
    membersOf(PublishMessage),
    names(`constructor urn messageId queue traceId meta headers key delayMs unsent data with
      toPrepared ~origin ~editableBody`),
  );
});

const PLUGIN_FIELDS = [
  { hook: "publish", field: "origin" },
  { hook: "handle", field: "run" },
] as const;

for (const { hook, field } of PLUGIN_FIELDS) {
  test(`a field '${field}' set in a plugin's ${hook} hook reaches the next plugin, and the job still succeeds`, () =>
    withClient({ companion: true }, async ({ bq }) => {
      const seen: unknown[] = [];
      for (const name of ["outer", "inner"]) {
        bq.use({
          name,
          [hook](subject: any, next: any) {
            seen.push(subject[field]);
            subject[field] = name;
            return next();
          },
        });
      }
      const jobs = new Jobs(bq).handle(URN, () => "file");
      const id = await jobs.publish(URN, {});
      await bq.consume({ waitMs: 0 });
      assert.deepEqual(seen, [undefined, "outer"]);
      assert.equal((await jobs.status(id))?.result, "file");
    }));
}
