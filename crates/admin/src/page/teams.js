// The team table, which appears once the auth file has quotas or users. `tables.js` renders it.
/**
 * @typedef {object} Team
 * @property {string} team
 * @property {number | null} used_permille
 * @property {number | null} keys
 * @property {number | null} bytes
 * @property {{keys: number | null, bytes: number | null}} limit
 * @property {string | null} error
 * @property {number | null} requests_per_second
 * @property {Record<string, number>} refusals_per_second
 */
const NEAR_QUOTA_PERMILLE = 800;
/** @type {Record<string, string>} */
const REFUSALS = { storage_quota: "quota", rate_limit: "rate" };

/** @type {(team: Team) => [string, string]} */
function teamState({ used_permille: used, limit, error }) {
  if (used === null) return limit.keys || limit.bytes ? ["note", "not measured"] : ["ok", "no quota"];
  const [state, word] =
    used >= 1000 ? ["down", "full"] : used >= NEAR_QUOTA_PERMILLE ? ["warn", "nearly full"] : ["ok", "has room"];
  return [state, error ? `${word}, last known` : word];
}
/** @type {(used: number | null, limit: number | null, format: (value: number) => string) => string} */
const usageText = (used, limit, format) => (used === null ? "–" : format(used)) + (limit ? ` of ${format(limit)}` : "");
/** @type {(team: Team) => string} */
const refusalsText = ({ refusals_per_second: refusals }) =>
  Object.entries(refusals)
    .map(([reason, number]) => `${rateText(number)} ${REFUSALS[reason] || reason}`)
    .join(", ") || "0";

/** @type {[string, (team: Team) => string | number, (team: Team) => unknown, boolean?][]} */
const TEAM_COLUMNS = [
  ["Team", (team) => team.team, (team) => code(team.team)],
  ["State", (team) => teamState(team)[1], (team) => badge(...teamState(team))],
  [
    "Quota used",
    (team) => -(team.used_permille ?? -1),
    (team) => (team.used_permille === null ? "–" : `${Math.floor(team.used_permille / 10)} %`),
    true,
  ],
  ["Bytes", (team) => -(team.bytes ?? -1), (team) => usageText(team.bytes, team.limit.bytes, bytes), true],
  ["Keys", (team) => -(team.keys ?? -1), (team) => usageText(team.keys, team.limit.keys, count), true],
  [
    "Requests/s",
    (team) => -(team.requests_per_second ?? -1),
    (team) => (team.requests_per_second === null ? "–" : rateText(team.requests_per_second)),
    true,
  ],
  [
    "Refused/s",
    (team) => -Object.values(team.refusals_per_second).reduce((sum, one) => sum + one, 0),
    refusalsText,
    true,
  ],
];
const TEAM_TABLE = {
  all: () => model.teams,
  /** @type {(team: Team) => string[]} */
  words: (team) => [team.team, teamState(team)[1]],
  /** @type {(team: Team) => string} */
  signature: (team) => teamState(team)[1],
  order: TEAM_COLUMNS[2][1],
  columns: TEAM_COLUMNS,
};

// An error keeps the last known table, as for the rest of the page.
async function refreshTeams() {
  /** @type {{teams: Team[]} | null} */
  const reply = await api("/v1/teams").catch(() => null);
  if (reply) Object.assign(model, { teams: reply.teams.map((team) => ({ ...team, id: team.team })) });
  by("teams")?.toggleAttribute("hidden", model.teams.length === 0);
}
