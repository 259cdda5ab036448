/**
 * @template {boolean} KeysOnly
 * @param {Transport} transport
 * @param {string} range The query that selects the keys.
 * @param {ScanOptions<KeysOnly> & PageOptions} options
 * @param {Limits} limits
 * @returns {Promise<Page<Listed<KeysOnly>>>}
 */
export function readPage<KeysOnly extends boolean>(transport: Transport, range: string, options: ScanOptions<KeysOnly> & PageOptions, limits: Limits): Promise<Page<Listed<KeysOnly>>>;
/**
 * Yields the pages of a range, each from its own moment.
 * @template {boolean} KeysOnly
 * @param {Transport} transport
 * @param {string} range
 * @param {ScanOptions<KeysOnly>} options
 * @param {Limits} limits
 * @returns {AsyncGenerator<Listed<KeysOnly>[], void, undefined>}
 */
export function currentPages<KeysOnly extends boolean>(transport: Transport, range: string, options: ScanOptions<KeysOnly>, limits: Limits): AsyncGenerator<Listed<KeysOnly>[], void, undefined>;
/**
 * Yields the pages of a range at one moment. It frees its cut however the iteration ends.
 * @template {boolean} KeysOnly
 * @param {Transport} transport
 * @param {string} range
 * @param {ScanOptions<KeysOnly>} options
 * @param {Limits} limits
 * @returns {AsyncGenerator<Listed<KeysOnly>[], void, undefined>}
 */
export function snapshotPages<KeysOnly extends boolean>(transport: Transport, range: string, options: ScanOptions<KeysOnly>, limits: Limits): AsyncGenerator<Listed<KeysOnly>[], void, undefined>;
import type { Transport } from "./transport.js";
import type { ScanOptions } from "./client.js";
import type { PageOptions } from "./client.js";
import type { Limits } from "./transport.js";
import type { Listed } from "./rows.js";
import type { Page } from "./rows.js";
