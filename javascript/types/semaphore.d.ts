export class Semaphore {
    /** @param {number} permits */
    constructor(permits: number);
    /**
     * Runs the task when it is its turn. Throws if the signal aborts first.
     * @template T
     * @param {AbortSignal} signal
     * @param {() => Promise<T>} task
     */
    run<T>(signal: AbortSignal, task: () => Promise<T>): Promise<T>;
    #private;
}
