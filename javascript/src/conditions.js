// The conditions of one call, including the fences of locks.

import { ConditionFailedError } from "./errors.js";
import { checkSteps, If, isRewrite, openCondition } from "./steps.js";

/** @import { Op } from "./steps.js" */

export class Conditions {
  #implicit;
  #tenures;

  /**
   * @param {readonly If[]} fences The fences that the call has without `when`.
   * @param {readonly If[]} when
   */
  constructor(fences, when = []) {
    this.#implicit = fences.length;
    // Fences go first, so that a lost lock is not reported as some other false condition.
    this.all = [...fences, ...checkSteps(when, If, "`when`")];
    this.#tenures = this.all.flatMap((condition) => openCondition(condition).tenure ?? []);
    /** The call ends as soon as one of its locks may be lost. */
    this.signals = this.#tenures.map((tenure) => tenure.signal);
  }

  /**
   * Rejects a new value for the key of one of the call's locks. The holder would lose the lock, and the key would stay.
   * @param {readonly Op[]} operations
   */
  checkWrites(operations) {
    for (const { key } of this.#tenures) {
      if (operations.some((operation) => isRewrite(operation, key))) {
        throw new TypeError(`writing ${JSON.stringify(key)} would leave that lock without a holder; use another key`);
      }
    }
  }

  /**
   * Returns the error for a false condition. If that is a fence, its lock learns of the loss.
   * @param {number} index The position in `all`.
   */
  failure(index) {
    const { tenure } = openCondition(/** @type {If} */ (this.all[index]));
    return tenure ? tenure.lose() : new ConditionFailedError(index - this.#implicit);
  }
}
