// The edit of an existing key, and its conflicts with other writers.

import { difference } from "./diff.js";
import { ask, button, make, notice, toast, update } from "./dom.js";
import { createKey, readKey, replaceValue } from "./entries.js";
import { ValueForm } from "./form.js";
import { moment } from "./format.js";
import { ConditionFailedError } from "./javascript/src/index.js";
import { jsonDamage } from "./json.js";
import { decode, encodingOf, isSame, toVisible } from "./text.js";

/** @import { Stored } from "./entries.js" */

// A text area becomes sluggish with more text. An escaped byte takes four characters.
const MAX_TEXT_BYTES = 1 << 20;
const MAX_ESCAPED_BYTES = MAX_TEXT_BYTES / 4;

/**
 * @param {Stored} stored
 * @returns {stored is Stored & {value: Uint8Array}}
 */
export function isEditable(stored) {
  const { value } = stored;
  if (value === null || value.length > MAX_TEXT_BYTES) return false;
  return value.length <= MAX_ESCAPED_BYTES || !encodingOf(value).isEscaped;
}

export class Edit {
  #original;
  /**
   * The latest known state of the key.
   * @type {Stored | null}
   */
  #current;
  #conflict = make("div", { id: "conflict", role: "alert" });
  #onEnd;

  /**
   * @param {Stored & {value: Uint8Array}} original
   * @param {() => void} onEnd
   */
  constructor(original, onEnd) {
    this.#original = original;
    this.#current = original;
    this.#onEnd = onEnd;
    const encoding = encodingOf(original.value);
    /** @type {ValueForm} */
    this.form = new ValueForm({
      text: decode(original.value, encoding),
      encoding,
      fields: this.#conflict,
      cancel: button("Cancel", "cancel", () => this.#cancel()),
      onSubmit: () => this.#save(original),
    });
  }

  /**
   * Shows what another writer has done since the edit began.
   * @param {Stored | null} current
   */
  noteCurrent(current) {
    // During a save, the change is probably the user's own. The view is reloaded afterwards.
    if (!this.form.isBusy) this.#showConflict(current);
  }

  /** @param {Stored | null} current */
  #showConflict(current) {
    if (current?.version === this.#current?.version) return;
    this.#current = current;
    const { value } = this.#original;
    const proceed = (/** @type {string} */ label) =>
      button(label, "override", () => this.form.run(() => this.#save(this.#current)));
    if (current === null) {
      const text = "It was deleted or has expired. Your edit is still here.";
      return update(this.#conflict, notice("warn", "The key no longer exists", text, proceed("Create it again")));
    }
    const change = isEditable(current)
      ? [
          isSame(value, current.value) ? " The value is the same." : difference(value, current.value),
          proceed("Compare my edit with the new version"),
        ]
      : " The new value is too large to compare.";
    const text = `It was written at ${moment(current.modified)}. Your edit is still here.`;
    update(this.#conflict, notice("warn", "The key has changed since you began", text, change));
  }

  #cancel() {
    if (this.form.isBusy || (this.form.isChanged && !confirm("Discard your edit?"))) return;
    this.#onEnd();
  }

  /** @param {Stored | null} base The state that the user agrees to replace. */
  async #save(base) {
    const { key, meta } = this.#original;
    const { value } = this.form;
    if (isSame(value, base?.value)) {
      const reason = base === this.#original ? "You have not changed the value." : "The key already has this value.";
      return this.form.report(notice("note", "There is nothing to save", reason));
    }
    const isOverride = base !== null && base !== this.#original;
    const damage = jsonDamage(base?.value ?? this.#original.value, value);
    const title = base ? "Save this change?" : "Create this key again?";
    const isConfirmed = await ask(
      damage ? { title, label: "Save invalid JSON", isDestructive: true } : { title, label: base ? "Save" : "Create" },
      make("p", { class: "name" }, toVisible(key)),
      damage && notice("down", "This replaces valid JSON with invalid JSON", damage),
      isOverride && notice("warn", "This replaces the other change", "The removed lines are from the new version."),
      difference(base?.value ?? new Uint8Array(), value),
      lockWarning(this.#original, base),
      make("p", {}, base ? describeKept(base) : "The key gets its former metadata, but no expiry and no session."),
    );
    if (!isConfirmed) return;
    try {
      await (base ? replaceValue(base, value) : createKey(key, value, { meta, ttlMs: null }));
    } catch (error) {
      if (!(error instanceof ConditionFailedError)) throw error;
      const current = await readKey(key);
      if (!isSame(value, current?.value)) {
        this.#showConflict(current);
        const text = "The key has changed, as shown above. To replace that change, use the button beside it.";
        return this.form.report(notice("down", "Nothing was saved", text));
      }
      toast("The key already has your value.");
      return this.#onEnd();
    }
    toast("The change was saved.");
    this.#onEnd();
  }
}

/**
 * Warns if the write would leave the key of a lock in place without a holder.
 * @param {Stored} original
 * @param {Stored | null} base
 */
function lockWarning(original, base) {
  if (base?.session) {
    const text =
      "If it is a lock, its holder loses it, and nobody else can take it until the session ends or the key is " +
      "deleted. To free a lock, delete the key instead.";
    return notice("warn", "A session holds this key", text);
  }
  if (base || !original.session) return null;
  return notice("warn", "A session held this key", "If it is a lock, nobody can take it until you delete the key.");
}

/** @param {Stored} stored */
function describeKept({ meta, ttlMs, session }) {
  const kept = [meta && "metadata", ttlMs !== null && "expiry", session && "session"].filter(Boolean).join(" and ");
  return `${kept && `The key keeps its ${kept}. `}Nothing is saved if the key changes first.`;
}
