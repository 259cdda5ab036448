// Formats numbers and times, and keeps the countdowns of TTLs running.

import { icon, make, update } from "./dom.js";

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
const numbers = new Intl.NumberFormat("en");
const times = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const dates = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeStyle: "short" });

/** @param {number} number */
export function count(number) {
  return numbers.format(number);
}

/**
 * @param {number} number
 * @param {string} noun
 */
export function plural(number, noun) {
  return `${count(number)} ${noun}${number === 1 ? "" : "s"}`;
}

/** @param {number} bytes */
export function size(bytes) {
  const unit = Math.min(UNITS.length - 1, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  const amount = bytes / 1024 ** unit;
  return `${amount < 100 ? Number(amount.toFixed(1)) : Math.round(amount)} ${UNITS[unit]}`;
}

/**
 * Formats a time of day, with the date unless that is today.
 * @param {Date} date
 */
export function moment(date) {
  return (date.toDateString() === new Date().toDateString() ? times : dates).format(date);
}

/** @param {number} ms */
export function duration(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  return seconds < 172_800 ? `${Math.round(seconds / 3600)} h` : plural(Math.round(seconds / 86_400), "day");
}

/** @param {number} ttlMs */
export function countdown(ttlMs) {
  const end = new Date(Date.now() + ttlMs);
  const time = make("time", { class: "countdown", datetime: end.toISOString(), title: moment(end) }, duration(ttlMs));
  return make("span", { class: "badge" }, icon("clock"), "Expires in ", time);
}

setInterval(() => {
  for (const time of document.querySelectorAll(".countdown")) {
    update(time, duration(Date.parse(time.getAttribute("datetime") ?? "") - Date.now()));
  }
}, 1000);
