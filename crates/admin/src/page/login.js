// Login. The token is kept in the tab's session storage and sent in a header, never in a cookie or URL.
const TOKEN = "scatter-token";
// The response of /v1/auth, or null if the user is not authenticated.
let user = null;

function withToken(headers) {
  const token = sessionStorage.getItem(TOKEN);
  return token ? { ...headers, Authorization: "Bearer " + token } : headers;
}
const mayRun = (name) => Boolean(user) && user.orders.includes(name);

async function fetchUser() {
  // A 401 does not force a login here, because the ring may be public. Any other error keeps the previous user.
  user = await api("/v1/auth").catch((error) => (error.status === 401 ? null : user));
  const isNamed = Boolean(user) && user.mode !== "off";
  put(by("user"), isNamed ? user.name : "");
  by("user").title = isNamed ? "Roles: " + user.roles.join(", ") + (user.until ? "; until " + user.until : "") : "";
  by("log-out").hidden = !sessionStorage.getItem(TOKEN);
  by("log-in").hidden = Boolean(user) || !by("log-out").hidden;
}

// Shows the login form and hides all cluster data, which the user may no longer be allowed to see.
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
  if (!/^[!-~]+$/.test(token)) return showLogin("a token must be ASCII without spaces");
  sessionStorage.setItem(TOKEN, token);
  return location.reload();
});
by("log-in").addEventListener("click", () => showLogin());
by("log-out").addEventListener("click", () => {
  sessionStorage.removeItem(TOKEN);
  location.reload();
});
