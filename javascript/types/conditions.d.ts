/** @import { Op } from "./steps.js" */
export class Conditions {
    /**
     * @param {readonly If[]} fences The fences that the call has without `when`.
     * @param {readonly If[]} when
     */
    constructor(fences: readonly If[], when?: readonly If[]);
    all: If[];
    /** The call ends as soon as one of its locks may be lost. */
    signals: AbortSignal[];
    /**
     * Rejects a new value for the key of one of the call's locks. The holder would lose the lock, and the key would stay.
     * @param {readonly Op[]} operations
     */
    checkWrites(operations: readonly Op[]): void;
    /**
     * Returns the error for a false condition. If that is a fence, its lock learns of the loss.
     * @param {number} index The position in `all`.
     */
    failure(index: number): import("./errors.js").LockLostError | ConditionFailedError;
    #private;
}
import { If } from "./steps.js";
import type { Op } from "./steps.js";
import { ConditionFailedError } from "./errors.js";
