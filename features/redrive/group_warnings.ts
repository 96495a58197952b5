/**
 * Warns when a redrive can make another service run a message twice. On Kafka and Pulsar, several
 * groups can share a dead-letter topic, and each has its own position there. A dead letter's
 * `copyFor` tag, `<topic>/<group>`, names the group in which it failed.
 *
 * @module
 */

import { Once } from "../../core/once.ts";
import type { Delivery } from "../../transports/kit/transport.ts";
import type { Source } from "./source.ts";

/** Emits the warnings for one redrive, without repeating any. */
export class GroupWarnings {
  readonly #source: Source;
  readonly #warnedGroups: Once = new Once();
  #hasWarnedOfSkipped = false;

  constructor(source: Source) {
    this.#source = source;
  }

  /** Records a move to `target`. Warns once for each other group whose dead letters are moved. */
  noteMoved({ copyFor }: Delivery, target: string): void {
    const source = this.#source;
    const groups = source.transport.forTools?.groups;
    if (groups === undefined || !copyFor?.startsWith(groups.markStartOf(target))) return;
    const { noun, own: ownGroup } = groups;
    const group = copyFor.slice(groups.markStartOf(target).length);
    if (group === ownGroup || !this.#warnedGroups.first(group)) return;
    source.warn(
      `this redrive is reading '${source.queue}' as the ${noun} '${ownGroup}', but is moving ` +
        `messages that failed in '${group}'. Each ${noun} has its own position in that queue, ` +
        `so a redrive as '${group}' would run these messages again`,
    );
  }

  /**
   * Warns once if the run skips a dead letter of another group. A skipped message is republished
   * to the dead-letter topic, where every group sees the copy. The copy is needed nevertheless, or
   * an operator who reads as a separate group would not find the message in a later run.
   */
  noteSkipped({ copyFor }: Delivery): void {
    const source = this.#source;
    const groups = source.transport.forTools?.groups;
    if (groups === undefined || copyFor === undefined || this.#hasWarnedOfSkipped) return;
    const { noun, own: ownGroup } = groups;
    // A skipped message has no target, so only the group at the end of its tag can be compared.
    if (copyFor.endsWith(`/${ownGroup}`)) return;
    this.#hasWarnedOfSkipped = true;
    source.warn(
      `this redrive is skipping dead letters from a ${noun} other than '${ownGroup}', and ` +
        `republishing them to the end of '${source.queue}'. The other ${noun} has its own ` +
        "position in that queue, and will see both the originals and the copies, so a redrive " +
        `as that ${noun} would run each message twice. To redrive these dead letters, connect ` +
        `as the ${noun} in which they failed. To prevent such copies, give each ${noun} its own ` +
        "'deadLetter.queue'",
    );
  }
}
