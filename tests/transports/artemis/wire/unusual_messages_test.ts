/**
 * Tests unusual messages on a real broker (`transports/artemis/message.ts` and `wire/`), such as
 * undecodable bytes, binary bodies and typed properties.
 *
 * A _poison_ message is not a valid envelope, and a _gated_ message has an unsupported schema
 * version. An AMQP body is normally a _value section_ (one typed value) or a _data section_
 * (bytes).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import rhea from "rhea";
import { bytes } from "../../../fixtures/bytes.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, nativeText, withFixture } from "../fixture.ts";
import type { NativeMessage } from "../peer.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

function brokerTest(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker().url, work), { ignore });
}

/** The AMQP descriptors of two message sections. */
const APPLICATION_PROPERTIES_SECTION = 0x74;
const DATA_SECTION = 0x75;

const INVALID_UTF8 = Uint8Array.of(0xff, 0x00, 0xfe);

/** Sends already encoded bytes with the given AMQP message format. The standard format is 0. */
async function sendRaw(queue: string, message: Uint8Array, format: number): Promise<void> {
  const connection = rhea.create_container().connect({
    host: "127.0.0.1",
    port: broker().port,
    username: "anonymous",
    reconnect: false,
  } as never);
  const { promise, resolve, reject } = Promise.withResolvers<void>();
  connection.on("disconnected", () => reject(new Error("disconnected")));
  const sender = connection.open_sender({ target: { address: queue, capabilities: ["queue"] } });
  sender.once(
    "sendable",
    () => void sender.send(Buffer.from(message) as never, undefined, format),
  );
  sender.on("accepted", () => resolve());
  sender.on("rejected", () => reject(new Error("rejected")));
  await promise;
  connection.close();
}

/**
 * Sends `message` and then a valid message. Asserts that the valid message is handled, and that
 * `message` is dead-lettered as poison with the `expected` bytes.
 */
async function assertDeadLetteredAsPoison(
  fixture: Fixture,
  message: Uint8Array,
  format: number,
  expected: Uint8Array = message,
): Promise<void> {
  const { bq } = fixture.client({ deadLetter: true });
  let handled = 0;
  bq.handle(SAMPLE_URN, () => void handled++);
  await sendRaw(fixture.queue, message, format);
  await fixture.peer.send(fixture.queue, { body: SAMPLE_BODY });
  await bq.consume({ maxMessages: 2, waitMs: 10_000 });
  assert.equal(handled, 1);
  const [deadLetter = {}] = await fixture.peer.receive(fixture.dead);
  const { raw, raw_encoding, dead_letter } = JSON.parse(nativeText(deadLetter));
  const kept = raw_encoding === "base64" ? Buffer.from(raw, "base64") : Buffer.from(raw);
  assert.deepEqual(new Uint8Array(kept), new Uint8Array(expected));
  assert.equal(dead_letter.reason, "poison");
}

brokerTest(
  "an undecodable message is poison, and does not block the next message",
  async (fixture) => {
    // A value section with the invalid type code 0x3f.
    await assertDeadLetteredAsPoison(fixture, Uint8Array.of(0x00, 0x53, 0x77, 0x3f), 0);
  },
);

brokerTest(
  "a message with a non-standard AMQP format is poison, even with a valid envelope",
  async (fixture) => {
    await assertDeadLetteredAsPoison(fixture, rhea.message.encode({ body: SAMPLE_BODY }), 7);
  },
);

brokerTest(
  "a text body with invalid UTF-8 is poison, and its dead letter keeps the bytes",
  async (fixture) => {
    const message = rhea.message.encode({ body: SAMPLE_BODY });
    message[message.length - 3] = 0xff;
    await assertDeadLetteredAsPoison(
      fixture,
      message,
      0,
      message.subarray(-bytes(SAMPLE_BODY).length),
    );
  },
);

/** Returns the section type and the bytes of a body that is one data section. */
function dataSectionOf({ body }: NativeMessage): unknown {
  const { typecode, content } = body as { typecode?: number; content?: Uint8Array };
  return { typecode, content: content && [...content] };
}

// Contract: X3.
brokerTest("publishRaw() sends a body with invalid UTF-8 as a data section", async (fixture) => {
  const { bq } = fixture.client();
  await bq.publishRaw(fixture.queue, INVALID_UTF8);
  const [message = {}] = await fixture.peer.receive(fixture.queue);
  assert.deepEqual(dataSectionOf(message), { typecode: DATA_SECTION, content: [...INVALID_UTF8] });
});

brokerTest(
  "a gated body with invalid UTF-8 is dead-lettered unchanged, as a data section",
  async (fixture) => {
    const bytes = Buffer.from(INVALID_UTF8);
    const properties = { bq_schema_version: "2" };
    const { bq } = fixture.client({ deadLetter: true });
    const cases = [
      { sentAs: "a value section", body: bytes },
      { sentAs: "a data section", body: rhea.message.data_section(bytes) },
    ];
    for (const { sentAs, body } of cases) {
      await fixture.peer.send(fixture.queue, { body, application_properties: properties });
      await bq.consume({ maxMessages: 1, waitMs: 10_000 });
      const [deadLetter = {}] = await fixture.peer.receive(fixture.dead);
      assert.deepEqual(
        {
          sentAs,
          body: dataSectionOf(deadLetter),
          properties: { ...deadLetter.application_properties },
        },
        { sentAs, body: { typecode: DATA_SECTION, content: [...INVALID_UTF8] }, properties },
      );
    }
  },
);

brokerTest("a dead letter does not inherit its message's expiry", async (fixture) => {
  const { bq } = fixture.client({ deadLetter: true, maxAttempts: 1 });
  bq.handle(SAMPLE_URN, () => {
    throw new Error("fails");
  });
  await fixture.peer.send(fixture.queue, { body: SAMPLE_BODY, ttl: 600_000 });
  await bq.consume({ maxMessages: 1, waitMs: 10_000 });
  const [deadLetter = {}] = await fixture.peer.receive(fixture.dead);
  assert.equal(deadLetter["ttl"], undefined);
  assert.equal(deadLetter["absolute_expiry_time"], undefined);
});

/** Returns the AMQP type code of each application property in an encoded message. */
function propertyTypeCodes(message: Uint8Array): Record<string, number> {
  const { Reader } = (rhea as unknown as { types: { Reader: new (bytes: Uint8Array) => never } })
    .types;
  const reader = new Reader(message) as {
    remaining(): number;
    read(): { descriptor: { value: unknown }; value: { value: unknown; type: unknown }[] };
  };
  while (reader.remaining() > 0) {
    const { descriptor, value } = reader.read();
    if (descriptor.value !== APPLICATION_PROPERTIES_SECTION) continue;
    const codes: Record<string, number> = {};
    // A map is encoded as alternating keys and values.
    for (let index = 0; index < value.length; index += 2) {
      codes[String(value[index]!.value)] =
        (value[index + 1]!.type as { typecode: number }).typecode;
    }
    return codes;
  }
  return {};
}

brokerTest(
  "a delayed retry keeps each property's AMQP type, even for values with no text form",
  async (fixture) => {
    const { types } = rhea;
    const typed = {
      int: types.wrap_int(42),
      long: types.wrap_long(7),
      double: types.wrap_double(2),
      float: types.wrap_float(1.5),
      byte: types.wrap_byte(5),
      binary: Buffer.from("abc"),
      large: types.wrap_ulong(Buffer.alloc(8, 255) as never),
    };
    const { bq } = fixture.client({ maxAttempts: 5, retry: { baseMs: 50 } });
    bq.handle(SAMPLE_URN, () => {
      throw new Error("fails");
    });
    const sent = { body: SAMPLE_BODY, application_properties: typed };
    await fixture.peer.send(fixture.queue, sent);
    assert.equal((await bq.consume({ maxMessages: 1, waitMs: 10_000 })).retried, 1);

    // Decoding drops the types, so capture the retry's raw bytes on their way into rhea's decoder.
    const { message } = rhea as unknown as { message: { decode(bytes: Uint8Array): object } };
    const { decode } = message;
    const rawMessages: Uint8Array[] = [];
    message.decode = (bytes) => {
      rawMessages.push(Buffer.from(bytes));
      return decode(bytes);
    };
    try {
      await fixture.peer.receive(fixture.queue);
    } finally {
      message.decode = decode;
    }
    const { int, long, double, float, byte, binary, large } = propertyTypeCodes(
      rawMessages.at(-1)!,
    );
    // The AMQP codes for smallint, smalllong, double, float, byte, binary and ulong.
    assert.deepEqual(
      { int, long, double, float, byte, binary, large },
      { int: 0x54, long: 0x55, double: 0x82, float: 0x72, byte: 0x51, binary: 0xa0, large: 0x80 },
    );
  },
);

brokerTest(
  "publish() passes on the header _AMQ_DUPL_ID, so the broker drops a duplicate",
  async (fixture) => {
    const transport = await fixture.transport();
    const headers = { _AMQ_DUPL_ID: crypto.randomUUID() };
    for (let times = 0; times < 2; times++) {
      await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY), headers }]);
    }
    assert.equal((await transport.size(fixture.queue)).ready, 1);
  },
);

brokerTest(
  "peek() returns more messages than a session can buffer, and removes none",
  async (fixture) => {
    const transport = await fixture.transport();
    // Six batches are 9,000 messages, and a session buffers 8,192.
    const batch = Array.from({ length: 1_500 }, () => ({ body: bytes("x") }));
    for (let times = 0; times < 6; times++) await transport.publish(fixture.queue, batch);
    let peekedCount = 0;
    for await (const _ of transport.peek(fixture.queue, { max: 10_000 })) peekedCount++;
    assert.equal(peekedCount, 9_000);
    await eventually(async () => assert.equal((await transport.size(fixture.queue)).ready, 9_000));
  },
);
