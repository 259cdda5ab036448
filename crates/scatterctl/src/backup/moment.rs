//! Parses and prints the times of restore points.

use chrono::{DateTime, Local, MappedLocalTime, NaiveDateTime, NaiveTime, SecondsFormat, TimeZone, Utc};
use std::fmt::{self, Display};
use std::time::{Duration, SystemTime};

const EXPECTED: &str =
    "expected a time such as 2027-01-31T14:30:00Z, '2027-01-31 14:30', 14:30:05, '10m ago', now or latest";
/// The format in file names.
const COMPACT: &str = "%Y%m%dT%H%M%S%.3fZ";

/// Times that should be equal may differ by this much, because of delays and imprecise clocks.
pub(super) const CLOCK_TOLERANCE: Duration = Duration::from_secs(60);

/// A time in milliseconds since 1970. It is displayed in the local zone, in a form that [`When::parse`] accepts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Moment(pub(super) u64);

impl Moment {
    pub(super) fn now() -> Self {
        Self::of(Utc::now())
    }

    fn of(time: DateTime<impl TimeZone>) -> Self {
        Self(time.timestamp_millis().try_into().unwrap_or(0))
    }

    /// Returns the time since `earlier`, or zero if that is later.
    pub(super) const fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    pub(super) fn system_time(self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_millis(self.0)
    }

    pub(super) fn utc(self) -> String {
        DateTime::<Utc>::from(self.system_time()).to_rfc3339_opts(SecondsFormat::Millis, true)
    }

    pub(super) fn compact(self) -> String {
        self.utc().replace(['-', ':'], "")
    }

    pub(super) fn from_compact(text: &str) -> Option<Self> {
        Some(Self::of(NaiveDateTime::parse_from_str(text, COMPACT).ok()?.and_utc()))
    }
}

impl Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&DateTime::<Local>::from(self.system_time()).to_rfc3339_opts(SecondsFormat::Millis, true))
    }
}

/// A time on the command line.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum When {
    At(Moment),
    Latest,
}

/// One end of a period on the command line.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bound {
    pub(super) when: When,
    /// True if the same text means a later time in a later run.
    pub(super) is_relative: bool,
}

impl Bound {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        Ok(Self {
            when: When::parse(text)?,
            is_relative: ["ago", "now", "latest"].iter().any(|word| text.trim().ends_with(word)),
        })
    }
}

impl When {
    pub(super) const fn or(self, latest: Moment) -> Moment {
        if let Self::At(time) = self { time } else { latest }
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        match text.trim() {
            "latest" => Ok(Self::Latest),
            text => parse_at(text, Local::now()).map(Self::At),
        }
    }
}

fn parse_at(text: &str, now: DateTime<impl TimeZone>) -> Result<Moment, String> {
    if text == "now" {
        return Ok(Moment::of(now));
    }
    if let Some(age) = text.strip_suffix("ago").map(str::trim) {
        let age = humantime::parse_duration(age).map_err(|_| EXPECTED)?;
        return Ok(Moment(Moment::of(now).0.saturating_sub(age.as_millis().try_into().unwrap_or(u64::MAX))));
    }
    let text = text.to_uppercase().replace("UTC", "Z").replace('T', " ").replace(',', ".");
    for clock in ["%H:%M:%S%.f", "%H:%M"] {
        if let Ok(time) = DateTime::parse_from_str(&text, &format!("%F {clock} %#z")) {
            return Ok(Moment::of(time));
        }
        let today = NaiveTime::parse_from_str(&text, clock).map(|time| now.date_naive().and_time(time));
        if let Ok(local) = NaiveDateTime::parse_from_str(&text, &format!("%F {clock}")).or(today) {
            let MappedLocalTime::Single(time) = now.timezone().from_local_datetime(&local) else {
                return Err(format!("a clock change repeats or skips {local}; add an offset such as +01:00"));
            };
            return Ok(Moment::of(time));
        }
    }
    Err(EXPECTED.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_spellings_mean_the_same_moment() {
        let now = DateTime::parse_from_rfc3339("2027-01-31T16:00:00+02:00").unwrap();
        for text in [
            "2027-01-31T12:30:00Z",
            "2027-01-31t12:30:00.000z",
            "2027-01-31T13:30:00,0001+01:00",
            "2027-01-31 07:30:00 -0500",
            "2027-01-31 12:30 UTC",
            "2027-01-31 14:30",
            "2027-01-31T14:30:00",
            "14:30",
            "14:30:00",
            "1h30m ago",
            "90 minutes ago",
        ] {
            assert_eq!(parse_at(text, now).map(Moment::utc).as_deref(), Ok("2027-01-31T12:30:00.000Z"), "{text}");
        }
        for text in ["", "ago", "10m", "10 ago", "2027-01-31", "2027-02-30 10:00", "25:00", "2027-01-31 14:30 CET"] {
            parse_at(text, now).expect_err(text);
        }
    }

    #[test]
    fn printed_times_parse_again() {
        let time = Moment(1_800_000_000_007);
        assert_eq!(When::parse(&time.to_string()), Ok(When::At(time)));
        assert_eq!(Moment::from_compact(&time.compact()), Some(time));
    }
}
