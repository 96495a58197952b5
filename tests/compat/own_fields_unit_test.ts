// deno-lint-ignore-file no-explicit-any
/**
 * Pins the members of a context and of a message. Other releases in the same process read them, so
 * none may be renamed. A new one can collide with a user's field, so it needs a setter or a tilde.
 *
 * @module
 * @level unit
 */

import { Jobs } from "@bq/core/jobs";
import assert from "node:assert/strict";
import { MessageContext } from "../../runtime/api/context.ts";
import { PublishMessage } from "../../runtime/publish/publish_plugins.ts";
import { withClient } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";

const URN = "urn:babel:users:export";

const membersOf = (type: { prototype: object }) =>
  new Set(Object.getOwnPropertyNames(type.prototype));
const names = (text: string) => new Set(text.split(/\s+/));

test("a context and a message have the pinned members", () => {
  assert.deepEqual(
    membersOf(MessageContext),
    names(`constructor urn queue messageId traceId traceIdIsNew attempt headers key schedule replay
      signal envelope data delivery bigint limits checkKeys emit untilAborted leaveSlot beforeMark
      turn hasUserMiddleware lastWrite untimed cleanErrors withRedactedErrors redactError
      keepingTrace with withoutReplay ~run ~origin`),
  );
  assert.deepEqual(
    membersOf(PublishMessage),
    names(`constructor urn messageId queue traceId meta headers key delayMs unsent data with
      toPrepared ~origin`),
  );
});

const FIELDS = [["publish", "origin"], ["handle", "runState"], ["handle", "runAbort"]] as const;

for (const [hook, field] of FIELDS) {
  test(`a plug-in keeps its own '${field}' around a job`, () =>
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
