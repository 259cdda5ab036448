/** @import { Conditions } from "./conditions.js" */
/** @import { Transaction } from "./run.js" */
/** @import { Limits, Transport } from "./transport.js" */
/** @import { Turn } from "./turns.js" */
/**
 * @template T
 * @param {Transport} transport
 * @param {(transaction: Transaction) => T | Promise<T>} work
 * @param {Conditions} when
 * @param {Limits} limits
 * @returns {Promise<T>}
 */
export function transact<T>(transport: Transport, work: (transaction: Transaction) => T | Promise<T>, when: Conditions, limits: Limits): Promise<T>;
import type { Transport } from "./transport.js";
import type { Transaction } from "./run.js";
import type { Conditions } from "./conditions.js";
import type { Limits } from "./transport.js";
