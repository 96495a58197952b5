/**
 * Personal data is encrypted on the broker, in dead letters and in logs, and clear in the handler alone.
 * Run it with: deno run examples/encryption.ts
 *
 * @module
 */

import { BabelQueue, defineMessage, memory } from "@bq/core";
import { AesGcmCipher, audit, gdpr, keyRing, mask } from "@bq/core/gdpr";
import { definitionProvider, schema } from "@bq/core/schema";
import { z } from "zod";

const UserCreated = defineMessage(
  "urn:babel:users:created",
  z.object({
    user_id: z.int(),
    email: z.string().min(3).meta({ "x-gdpr-sensitive": "contact" }),
    address: z.object({ line: z.string().meta({ "x-gdpr-sensitive": true }), city: z.string() }),
  }),
);
const schemas = definitionProvider([UserCreated]);
const marks = (await schemas.schemaFor(UserCreated.urn))!;
console.log("members that sound personal and have no mark:", audit(marks));

// Keep keys in a vault. New values are written with the current one; the others still read theirs.
const random = (): Uint8Array => crypto.getRandomValues(new Uint8Array(32));
const cipher = keyRing({ current: "2027", keys: { "2026": random(), "2027": random() } });

const transport = memory();
const bq = new BabelQueue(transport, { queue: "users", deadLetter: true, maxAttempts: 2 });
bq.use(schema(schemas)).use(gdpr({ schemas, cipher }));
let welcomed = 0;
bq.handle(UserCreated, (user) => {
  console.log("handled:", mask(user, marks)); // never the user itself
  if (user.user_id !== 7) throw new Error("no such account");
  welcomed++;
});

/** Returns the messages on a queue. */
async function show(queue: string): Promise<void> {
  for await (const { body } of bq.peek(queue)) {
    console.log(`on '${queue}':`, JSON.stringify(JSON.parse(new TextDecoder().decode(body)).data));
  }
}

for (const user_id of [7, 8]) {
  await bq.publish(UserCreated, {
    user_id,
    email: "ada@example.com",
    address: { line: "12 St James's Square", city: "London" },
  });
}
await show("users");
while (welcomed === 0 || (await bq.size("users")).ready > 0) await bq.consume({ waitMs: 0 });
await show("users.dlq");

// Another key: the message takes the failure route, and the error names the member alone.
const stranger = new BabelQueue(memory(), { queue: "users", deadLetter: true, maxAttempts: 1 });
stranger.use(gdpr({ schemas, cipher: new AesGcmCipher(random()) }));
stranger.handle(UserCreated, () => {});
for await (const { body } of bq.peek("users.dlq")) await stranger.publishRaw("users", body);
await stranger.consume({ waitMs: 0 });
await stranger.close();
await bq.close();
