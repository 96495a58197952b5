/**
 * Encrypts the result and the progress of a job that has handled personal data: its message has
 * marked values, its handler has received something decrypted, or it is a part of such a job (see
 * `findInheritedEncryption`). `sealed.ts` defines how they are stored, and `opening.ts` decrypts
 * them.
 *
 * A wrapper around the `gdpr` plugin may select a customer's key, so the cipher is reached through
 * the plugin's `publish` hook, and in the handler's async context. Clear text is never stored in
 * place of a value that the cipher refuses.
 *
 * @module
 */

import type { JsonObject } from "../../core/envelope.ts";
import { BabelQueueError } from "../../core/errors.ts";
import { codeOf } from "../../core/thrown.ts";
import { captureAsyncContext, type KeptContext } from "../../internal/util/async_context.ts";
import type { MessageContext } from "../../runtime/api/context.ts";
import type { ClientInternals } from "../../runtime/api/internals.ts";
import { markSupportOf, type ToolContext } from "../../runtime/api/marks.ts";
import type { Plugin, PublishContext } from "../../runtime/api/plugin.ts";
import type { TextEncryption } from "../../runtime/api/text_encryption.ts";
import { toDependencyError } from "../../runtime/delivery/outage.ts";
import type { HandlerOutput } from "./output_fields.ts";
import type { JobRecord } from "./record_format.ts";
import { stringifyStored } from "./record_json.ts";
import { Sealed } from "./sealed.ts";

/** What a `Sealer` does about a value that the cipher refuses for good. */
export interface Refusals {
  /** Returns what to store in place of the result. */
  ofResult(error: unknown): HandlerOutput;
  ofProgress(error: unknown): void;
}

/**
 * Returns the plugin that encrypts a part because its parent is encrypted. Without one, a part that
 * has no marked values is stored in clear.
 *
 * A part that its parent has created on the parent's own queue gets any cipher. Any other part may
 * run in a service whose key the parent's worker does not have, so it is encrypted only by a client
 * that also handles the parent. The cipher must be built in, because a key service may deny the
 * part's worker, or limit the size of a value.
 */
export function findInheritedEncryption(
  client: ClientInternals,
  part: JobRecord | undefined,
): TextEncryption | undefined {
  const parent = part?.encryptedParent;
  const handlesParent = parent !== undefined && client.handles(parent.urn, parent.queue);
  if (!part?.inheritsEncryption && !handlesParent) return undefined;
  const { encryptions } = markSupportOf(client.plugins(), "");
  const candidates = encryptions.filter(({ encrypts }) => encrypts);
  if (part!.inheritsEncryption) return candidates[0];
  // The parent's worker may lack another plugin's key. A parent that is itself a part may have no
  // schema, so a single plugin need not know its URN.
  const encryption = candidates.length === 1
    ? candidates[0]
    : candidates.find((candidate) => candidate.mayKnow(parent!.urn));
  return encryption?.hasBuiltInCipher ? encryption : undefined;
}

/** Encrypts the values of one run. Create it in the handler's async context. */
export class Sealer {
  readonly #client: ClientInternals;
  readonly #ctx: MessageContext;
  readonly #encryption: TextEncryption;
  /** True for a part that has no marked values, and is encrypted only because its parent is. */
  readonly #isInherited: boolean;
  readonly #payload: JsonObject;
  readonly #refusals: Refusals;
  readonly #inHandlerContext: KeptContext = captureAsyncContext();
  /** The last output that was sealed, so that a repeated write does not call the cipher again. */
  #lastOutput: { readonly result: unknown; readonly sealed: HandlerOutput } | undefined;

  constructor(
    client: ClientInternals,
    ctx: MessageContext,
    encryption: TextEncryption,
    isInherited: boolean,
    refusals: Refusals,
  ) {
    this.#client = client;
    this.#ctx = ctx;
    this.#encryption = encryption;
    this.#isInherited = isInherited;
    // The handler may change its data, and remove the field that selects the key.
    this.#payload = { ...ctx.envelope.data, ...ctx.data as JsonObject };
    this.#refusals = refusals;
  }

  /** @throws {DependencyError} while the key service is down. */
  async sealOutput<Output extends HandlerOutput>(output: Output): Promise<Output> {
    const { result } = output;
    if (result === undefined) return output;
    if (this.#lastOutput?.result !== result) {
      const sealed = await this.#seal(result).then(
        (sealedResult): HandlerOutput => ({ result: sealedResult }),
        (error) => this.#refusals.ofResult(rethrowOutage(error)),
      );
      this.#lastOutput = { result, sealed };
    }
    return { ...output, ...this.#lastOutput.sealed };
  }

  /**
   * Returns the progress to store, or undefined if the cipher refuses it for good.
   *
   * @throws {DependencyError} while the key service is down.
   */
  async sealProgress(progress: unknown): Promise<unknown> {
    if (isProgressBar(progress)) return progress;
    return await this.#seal(progress).catch((error) =>
      this.#refusals.ofProgress(rethrowOutage(error))
    );
  }

  #seal(value: unknown): Promise<Sealed> {
    const text = stringifyStored(value);
    return this.#inHandlerContext(async () => new Sealed(await this.#encrypt(text)));
  }

  async #encrypt(text: string): Promise<string> {
    const encryption = this.#encryption;
    const encrypt = (): Promise<string> =>
      encryption.encryptText(text, this.#client.clock.elapsed());
    // A plugin that only decrypts has no `publish` hook.
    if (!encryption.encrypts) return await encrypt();
    const encryptionOf = (plugin: Plugin): unknown => markSupportOf([plugin], "").encryptions[0];
    const plugins = this.#client.plugins();
    // A wrapper that chooses among several `gdpr` plugins has the role of only one of them.
    const plugin = plugins.find((plugin) => encryptionOf(plugin) === encryption) ??
      plugins.find(encryptionOf);
    // Nothing is published. A `gdpr` hook that finds `~tool` in its context calls that function, so
    // the encryption runs inside any wrapper, with the key that the wrapper has selected.
    let ciphertext: string | undefined;
    const tool: ToolContext<undefined> = {
      async "~tool"(chosen): Promise<undefined> {
        if (chosen === encryption) ciphertext = await encrypt();
      },
    };
    await plugin?.publish?.({ ...this.#toPublishContext(), ...tool }, () => Promise.resolve(""));
    if (ciphertext !== undefined) return ciphertext;
    // A wrapper may skip the plugin for a message without marked values.
    if (this.#isInherited) return await encrypt();
    const reason = "the gdpr plugin is not active, or its wrapper has not called its publish hook";
    throw new BabelQueueError("unsupported", reason);
  }

  #toPublishContext(): PublishContext {
    const { urn, messageId, queue, traceId, headers, envelope: { meta } } = this.#ctx;
    // The run's own signal may have aborted, and a checkpoint must still be stored.
    const { signal } = new AbortController();
    const data = this.#payload;
    return {
      urn,
      messageId,
      queue,
      data,
      traceId,
      meta,
      headers,
      key: undefined,
      delayMs: 0,
      signal,
    };
  }
}

/** Returns any error but an outage, which it throws. */
function rethrowOutage(thrown: unknown): unknown {
  const error = toDependencyError(thrown);
  if (codeOf(error) === "dependency") throw error;
  return error;
}

/** Returns true for the three forms of progress that a reader without the key may see. */
function isProgressBar(progress: unknown): boolean {
  if (typeof progress !== "object" || progress === null) return isPercentage(progress);
  const { percent, done, total } = progress as Record<string, unknown>;
  const fieldCount = Object.keys(progress).length;
  return (fieldCount === 1 && isPercentage(percent)) ||
    (fieldCount === 2 && Number.isInteger(done) && Number.isInteger(total));
}

function isPercentage(value: unknown): boolean {
  return typeof value === "number" && value >= 0 && value <= 100;
}
