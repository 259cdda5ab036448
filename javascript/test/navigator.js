// Lets tests in Node.js reach the client's rules for browsers.

/** Makes the client see a browser, and returns a function that undoes this. */
export function imitateBrowser() {
  const original = Object.getOwnPropertyDescriptor(globalThis, "navigator") ?? { value: undefined };
  Object.defineProperty(globalThis, "navigator", { value: { userAgent: "Mozilla/5.0" }, configurable: true });
  return () => void Object.defineProperty(globalThis, "navigator", original);
}
