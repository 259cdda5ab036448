// The form that the views for new and for existing keys share.

import { button, make, notice, update } from "./dom.js";
import { formatJson, isJsonDocument, jsonError, looksLikeJson } from "./json.js";
import { reload } from "./live.js";
import { explain } from "./problems.js";
import { describeEncoding, encode } from "./text.js";

/** @import { Content } from "./dom.js" */
/** @import { Encoding } from "./text.js" */

export class ValueForm {
  #area = make("textarea", {
    id: "draft",
    rows: "12",
    spellcheck: "false",
    autocapitalize: "off",
    autocomplete: "off",
  });
  #submit = make("button", { type: "submit", name: "review" }, "Review and save");
  #format = button("Format JSON", "format", () => this.#formatJson());
  #validity = make("small", { id: "validity" });
  #problem = make("div", { id: "write-problem", role: "alert" });
  #text;
  #encoding;
  #isBusy = false;

  /**
   * @param {object} options
   * @param {string} options.text
   * @param {Encoding} options.encoding
   * @param {Content} options.fields They appear above the value.
   * @param {HTMLElement} options.cancel
   * @param {() => Promise<void>} options.onSubmit
   */
  constructor({ text, encoding, fields, cancel, onSubmit }) {
    this.#text = text;
    this.#encoding = encoding;
    this.#area.value = text;
    this.#area.setSelectionRange(0, 0);
    this.element = make(
      "form",
      { class: "editor" },
      fields,
      make("label", {}, "Value", this.#area),
      this.#validity,
      this.#problem,
      make(
        "div",
        { class: "head" },
        make("small", {}, describeEncoding(encoding)),
        make("div", { class: "actions" }, this.#format, cancel, this.#submit),
      ),
    );
    this.#validate();
    this.#area.addEventListener("input", () => this.#validate());
    this.element.addEventListener("submit", (event) => {
      event.preventDefault();
      this.run(onSubmit);
    });
    this.#area.addEventListener("keydown", (event) => {
      if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey)) return;
      event.preventDefault();
      this.element.requestSubmit();
    });
  }

  get isChanged() {
    return this.#area.value !== this.#text;
  }

  get isBusy() {
    return this.#isBusy;
  }

  /** Throws if the text has an invalid escape. */
  get value() {
    return encode(this.#area.value, this.#encoding);
  }

  focus() {
    this.#area.focus();
  }

  /** @param {Content} content */
  report(content) {
    update(this.#problem, content);
    this.#problem.scrollIntoView({ block: "nearest" });
  }

  /**
   * Runs a review with its write, unless one is running, and then reloads the view. A failure keeps the input.
   * @param {() => Promise<void>} action
   */
  async run(action) {
    if (this.#isBusy) return;
    this.#setBusy(true);
    this.report(null);
    try {
      await action();
    } catch (error) {
      this.report(explain(error, "Nothing was saved, and your edit is still here."));
    } finally {
      this.#setBusy(false);
      reload();
    }
  }

  /** Shows whether a text that begins like JSON is valid. With escapes, the text is not the value, so it is skipped. */
  #validate() {
    const text = this.#area.value;
    const isJson = !this.#encoding.isEscaped && looksLikeJson(text);
    const error = isJson ? jsonError(text) : null;
    update(this.#validity, isJson && (error ? `Not valid JSON: ${error}` : "Valid JSON"));
    this.#validity.className = error ? "warn" : "";
    this.#format.hidden = !isJson;
    this.#format.ariaDisabled = String(error !== null);
  }

  #formatJson() {
    if (this.#isBusy || !isJsonDocument(this.#area.value)) return;
    const formatted = formatJson(this.#area.value);
    if (formatted === null) this.report(notice("note", "The value is too large to format"));
    else this.#area.value = formatted;
  }

  /** @param {boolean} isBusy */
  #setBusy(isBusy) {
    this.#isBusy = isBusy;
    this.#area.readOnly = isBusy;
    this.#submit.ariaDisabled = String(isBusy);
    this.element.ariaBusy = String(isBusy);
  }
}
