export class Turns {
    /** @param {string} id */
    isTaken(id: string): boolean;
    /**
     * Waits for a key's turn. Leaves the queue and throws if the signal aborts first.
     * @param {string} id
     * @param {AbortSignal} signal
     * @returns {Promise<Turn>}
     */
    take(id: string, signal: AbortSignal): Promise<Turn>;
    #private;
}
export type Turn = {
    /**
     * The key in base64.
     */
    id: string;
    isOver: boolean;
    /**
     * Admits the next call. A second call has no effect.
     */
    end: () => void;
};
