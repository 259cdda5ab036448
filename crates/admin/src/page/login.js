// The caller. Its token stays in this tab, and goes into a header: no cookie, nothing in a URL.
const TOKEN = "scatter-token";
// The answer of /v1/auth; null while the caller has no name.
let caller = null;

function withToken(headers) {
  const token = sessionStorage.getItem(TOKEN);
  return token ? { ...headers, Authorization: "Bearer " + token } : headers;
}
const mayOrder = (name) => Boolean(caller) && caller.orders.includes(name);

async function askCaller() {
  // Without a name the ring may be open to all; asking for that tells. Without an answer the caller stays who it was.
  caller = await ask("/v1/auth").catch((error) => (error.status === 401 ? null : caller));
  const isNamed = Boolean(caller) && caller.mode !== "off";
  put(by("caller"), isNamed ? caller.name : "");
  by("caller").title = isNamed ? "Roles: " + caller.roles.join(", ") + (caller.until ? "; until " + caller.until : "") : "";
  by("log-out").hidden = !sessionStorage.getItem(TOKEN);
  by("log-in").hidden = Boolean(caller) || !by("log-out").hidden;
}

// Takes the place of all that was shown, which the caller may see no longer.
function showLogin(why) {
  document.body.classList.add("locked");
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
  put(by("login-why"), why ? capital(why) + "." : "");
  by("token").focus();
}
const isLocked = () => document.body.classList.contains("locked");

by("login").addEventListener("submit", (event) => {
  event.preventDefault();
  const token = by("token").value.trim();
  if (!/^[!-~]+$/.test(token)) return showLogin("a token is one word of ASCII");
  sessionStorage.setItem(TOKEN, token);
  return location.reload();
});
by("log-in").addEventListener("click", () => showLogin());
by("log-out").addEventListener("click", () => {
  sessionStorage.removeItem(TOKEN);
  location.reload();
});
