/**
 * Validates the data of a typed publish against its definition's schema.
 *
 * @module
 */

import type { FieldKeys, MarkSupport } from "../api/marks.ts";
import { type MessageDefinition, outputOf, validate } from "../api/message.ts";
import { survivesJson, validateJsonForm } from "./json_form.ts";
import { decodePayload, type Encoded } from "./publish_plugins.ts";

/**
 * Validates the caller's data. Call it synchronously, before the caller can change the data.
 *
 * @returns On a client that encrypts, the _hidden_ fields: those that are sent, but are neither
 *   declared nor in the validator's output. The `gdpr` plugin refuses them unless it encrypts them.
 * @throws {InvalidPayloadError} naming the first violation.
 */
export async function validateData(
  definition: MessageDefinition<unknown, unknown>,
  data: unknown,
  encoding: Promise<Encoded>,
  { isWaived, encryptions }: MarkSupport,
): Promise<readonly FieldKeys[] | undefined> {
  const encryption = isWaived ? undefined : encryptions.find(({ encrypts }) => encrypts);
  const isUnchangedByJson = survivesJson(data);
  const result = definition.schema["~standard"].validate(data);
  // After an asynchronous validator, the data may have changed, so only the body can be compared.
  const isAsync = typeof (result as Partial<Promise<unknown>> | undefined)?.then === "function";
  const output = outputOf(definition, isAsync ? await result : result as Awaited<typeof result>);
  const mayHideFields = encryption && (isAsync || encryption.mayHideFields(data, output));
  // If JSON may change the data, as it does a Date, also validate what a consumer will read.
  if (!isUnchangedByJson) await validateJsonForm(definition, (await encoding).outgoing.body);
  if (!mayHideFields) return undefined;
  const payload = decodePayload(await encoding);
  // A model's `toJSON` can reveal fields that the validator did not see on the model itself.
  const payloadOutput = isUnchangedByJson
    ? output
    : await validate(definition, payload).catch(() => output);
  return encryption.findHiddenFields(definition.schema, payload, payloadOutput);
}
