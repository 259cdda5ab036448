// The conditions of one call, including the fences of locks.

import { ConditionFailedError } from "./errors.js";
import { checkSteps, If, openCondition } from "./steps.js";

export class Conditions {
  #implicit;

  /**
   * @param {readonly If[]} fences The fences that the call has without `when`.
   * @param {readonly If[]} when
   */
  constructor(fences, when = []) {
    this.#implicit = fences.length;
    // Fences go first, so that a lost lock is not reported as some other false condition.
    this.all = [...fences, ...checkSteps(when, If, "`when`")];
    /** The call ends as soon as one of its locks may be lost. */
    this.signals = this.all.flatMap((condition) => openCondition(condition).tenure?.signal ?? []);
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
