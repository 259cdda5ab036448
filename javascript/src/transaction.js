// Optimistic transactions: a function's writes are committed if none of its reads has changed.

import { backoff, now } from "./clock.js";
import { ConflictError, UnavailableError, UnknownOutcomeError } from "./errors.js";
import { Run } from "./run.js";
import { Scope, sleep } from "./signals.js";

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
export async function transact(transport, work, when, limits) {
  const { turns } = transport;
  const deadline = now() + transport.timeoutMs;
  /** @type {Turn | undefined} */
  let turn;
  try {
    for (let runs = 1; ; runs++) {
      for (const signal of limits.signals) if (signal.aborted) throw signal.reason;
      const run = new Run(transport, limits);
      const [result] = await Promise.allSettled([(async () => work(run.handle()))()]);
      run.hasEnded = true;
      let contended;
      if (!run.hasConflict && result.status === "fulfilled") {
        // A run that began with a turn always commits. Otherwise two runs could give way to each other for ever.
        if (!turn && now() < deadline) contended = run.updated.find((id) => turns.isTaken(id));
        if (contended === undefined && (await run.commit(when))) return result.value;
      } else if (!run.hasConflict && result.status === "rejected") {
        const { reason } = result;
        // Values from different moments can cause an exception that no real state would cause, but not an outage.
        const isOutage = reason instanceof UnavailableError || reason instanceof UnknownOutcomeError;
        if (isOutage || (await run.validate())) throw reason;
      }
      contended ??= run.lostKey;

      const timeout = () => new ConflictError(`others changed or held the transaction's keys in all ${runs} runs`);
      const waiting = new Scope([...limits.signals, transport.closed]);
      waiting.abortAt(deadline, timeout);
      try {
        if (turn && (turn.isOver || (contended !== undefined && contended !== turn.id))) {
          turn.end();
          turn = undefined;
        }
        if (!turn && contended !== undefined) turn = await turns.take(contended, waiting.signal);
        // A pause that grew with each loss would favour newcomers.
        else await sleep(backoff(0), [waiting.signal]);
      } finally {
        waiting.close();
      }
      if (now() >= deadline) throw timeout();
    }
  } finally {
    turn?.end();
  }
}
