// The public interface. The modules run unchanged in Node.js and in browsers.

export { toBytes, toText } from "./bytes.js";
export { Client } from "./client.js";
export {
  ConditionFailedError,
  ConflictError,
  LockLostError,
  LockTakenError,
  NotAppliedError,
  RefusedError,
  ScatterError,
  SessionLostError,
  StorageQuotaError,
  UnavailableError,
  UnknownOutcomeError,
} from "./errors.js";
export { Lock } from "./lock.js";
export { Session } from "./session.js";
export { If, Op } from "./steps.js";
export { Store } from "./store.js";
export { Watch } from "./watch.js";

/** @typedef {import("./arguments.js").KeyRange} KeyRange */
/** @typedef {import("./bytes.js").Data} Data */
/** @typedef {import("./client.js").ClientOptions} ClientOptions */
/** @typedef {import("./client.js").Grant} Grant */
/** @typedef {import("./client.js").Identity} Identity */
/** @typedef {import("./client.js").SessionInfo} SessionInfo */
/** @typedef {import("./client.js").SessionOptions} SessionOptions */
/** @typedef {import("./client.js").Usage} Usage */
/** @typedef {import("./errors.js").Quota} Quota */
/** @typedef {import("./requests.js").Committed} Committed */
/** @typedef {import("./rows.js").Entry} Entry */
/** @typedef {import("./rows.js").Found} Found */
/** @typedef {import("./rows.js").KeyInfo} KeyInfo */
/** @typedef {import("./rows.js").OnEnd} OnEnd */
/** @typedef {import("./rows.js").Value} Value */
/** @typedef {import("./run.js").Transaction} Transaction */
/** @typedef {import("./session.js").LockOptions} LockOptions */
/** @typedef {import("./steps.js").PutOptions} PutOptions */
/** @typedef {import("./store.js").WriteOptions} WriteOptions */

/**
 * @template {KeyInfo} [T=Entry]
 * @typedef {import("./events.js").Change<T>} Change
 */

/**
 * @template {KeyInfo} [T=Entry]
 * @typedef {import("./rows.js").Page<T>} Page
 */

/**
 * @template {KeyInfo} [T=Entry]
 * @typedef {import("./events.js").WatchEvent<T>} WatchEvent
 */
