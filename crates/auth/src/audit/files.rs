//! The audit file and its older records, within a bounded space.
//!
//! A full file is renamed to `FILE.1`, whose previous records move to `FILE.kept`. Only the thinning of a file removes
//! records. It gives all teams the same share of the space, so a busy team displaces only its own records.

use super::losses::Losses;
use serde::Deserialize;
use std::borrow::Cow;
use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The size at which the file is rotated. `FILE.kept` is thinned to half of it. All files together never have more than
/// five times this size, apart from one batch in each.
const ROTATION_BYTES: u64 = 64 << 20;

/// The pause after a failed rotation.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The maximum number of teams with a share of their own. Further ones share that of the program's own records.
const MAX_TEAMS: usize = 65_536;

/// No record is this long. Other contents of a file are read in pieces of this size.
const MAX_LINE_BYTES: u64 = 1 << 20;

pub(super) struct Files {
    path: PathBuf,
    rotation_bytes: u64,
    failed_at: Option<Instant>,
    losses: Arc<Losses>,
}

impl Files {
    pub(super) fn new(path: &Path, losses: Arc<Losses>) -> Self {
        Self { path: path.to_owned(), rotation_bytes: ROTATION_BYTES, failed_at: None, losses }
    }

    /// Appends whole lines. Opens the file each time, so that other tools can move or delete it.
    pub(super) fn write(&mut self, lines: &str) {
        if let Err(error) = self.make_room().and_then(|()| append(&self.path, &mut lines.as_bytes())) {
            let cause = format_args!("cannot write {}: {error}", self.path.display());
            self.losses.count_dropped(lines.lines().count() as u64, cause);
        }
    }

    /// Rotates a full file. If that fails, the file grows by half, and is then thinned.
    fn make_room(&mut self) -> io::Result<()> {
        let bytes = fs::metadata(&self.path).map_or(0, |file| file.len());
        // `/dev/stdout` can lead to a file that belongs to the supervisor.
        let is_stream = || self.path.is_symlink() && ["/dev", "/proc"].iter().any(|it| self.path.starts_with(it));
        if bytes < self.rotation_bytes || is_stream() {
            return Ok(());
        }
        // A symbolic link stays, and its target is rotated.
        let file = self.path.canonicalize()?;
        if self.failed_at.is_none_or(|at| at.elapsed() >= RETRY_INTERVAL) {
            let Err(error) = self.rotate(&file) else {
                self.failed_at = None;
                return Ok(());
            };
            if self.failed_at.replace(Instant::now()).is_none() {
                tracing::warn!("cannot rotate the audit file {}, so it is thinned in place: {error}", file.display());
            }
        }
        if bytes < self.rotation_bytes / 2 * 3 { Ok(()) } else { self.thin(&file, self.rotation_bytes) }
    }

    fn rotate(&self, file: &Path) -> io::Result<()> {
        let [previous, kept] = ["1", "kept"].map(|suffix| file.with_added_extension(suffix));
        // An earlier attempt may have failed before the thinning.
        self.thin(&kept, self.rotation_bytes / 2)?;
        if previous.exists() {
            let length = fs::metadata(&kept).map_or(0, |file| file.len());
            append(&kept, &mut File::open(&previous)?)?;
            // Each further attempt would copy the records again.
            fs::remove_file(&previous)
                .inspect_err(|_| drop(open_to_append(&kept).and_then(|it| it.set_len(length))))?;
            self.thin(&kept, self.rotation_bytes / 2)?;
        }
        fs::rename(file, previous)
    }

    /// Shrinks a file to `max_bytes`, by removing the oldest lines of the teams that have more than an equal share.
    ///
    /// This works in place, because the directory may be read-only or full. A crash can repeat lines and tear one, but
    /// loses none that should stay.
    fn thin(&self, file: &Path, max_bytes: u64) -> io::Result<()> {
        if fs::metadata(file).map_or(0, |file| file.len()) <= max_bytes {
            return Ok(());
        }
        let mut out = BufWriter::new(File::options().write(true).open(file)?);
        let mut sizes = HashMap::from([(String::new(), 0)]);
        for_each_line(file, |team, line| {
            if sizes.len() < MAX_TEAMS && !sizes.contains_key(team) {
                sizes.insert(team.to_owned(), 0);
            }
            *size_of_team(&mut sizes, team) += line.len() as u64;
            Ok(())
        })?;
        let busiest = sizes.iter().max_by_key(|(_, bytes)| **bytes).map(|(team, _)| team.clone()).unwrap_or_default();
        let (share, mut removed) = (equal_share(sizes.values().copied().collect(), max_bytes), 0);
        for_each_line(file, |team, line| {
            let remaining = size_of_team(&mut sizes, team);
            if *remaining <= share {
                return out.write_all(line);
            }
            (*remaining, removed) = (remaining.saturating_sub(line.len() as u64), removed + 1);
            Ok(())
        })?;
        let end = out.stream_position()?;
        out.get_ref().set_len(end)?;
        self.losses.count_rotated_out(removed, &busiest);
        Ok(())
    }
}

fn size_of_team<'a>(sizes: &'a mut HashMap<String, u64>, team: &str) -> &'a mut u64 {
    let team = if sizes.contains_key(team) { team } else { "" };
    sizes.get_mut(team).expect("the empty name has an entry")
}

/// Returns the largest limit on each of `sizes` with which their sum is at most `total`.
fn equal_share(mut sizes: Vec<u64>, mut total: u64) -> u64 {
    sizes.sort_unstable();
    for (index, size) in sizes.iter().enumerate() {
        let share = total / (sizes.len() - index) as u64;
        if *size > share {
            return share;
        }
        total -= size;
    }
    u64::MAX
}

/// Calls `visit` with each line and its team. A line without a team counts for its user, or else for the empty name.
fn for_each_line(file: &Path, mut visit: impl FnMut(&str, &[u8]) -> io::Result<()>) -> io::Result<()> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Origin<'a> {
        #[serde(borrow)]
        team: Cow<'a, str>,
        #[serde(borrow)]
        caller: Cow<'a, str>,
    }
    let (mut reader, mut line) = (BufReader::new(File::open(file)?), Vec::new());
    while reader.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', &mut line)? > 0 {
        let Origin { team, caller } = serde_json::from_slice(&line).unwrap_or_default();
        visit(if team.is_empty() { &caller } else { &team }, &line)?;
        line.clear();
    }
    Ok(())
}

pub(super) fn open_to_append(path: &Path) -> io::Result<File> {
    File::options().create(true).append(true).open(path)
}

fn append(path: &Path, lines: &mut impl io::Read) -> io::Result<()> {
    let mut file = open_to_append(path)?;
    let length = file.metadata()?.len();
    // Truncate after a failed write, because a partial line would also corrupt the next line.
    io::copy(lines, &mut file).map(drop).inspect_err(|_| drop(file.set_len(length)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: u64 = 1000;

    fn line(team: &str, number: usize) -> String {
        format!("{{\"number\":{number},\"team\":\"{team}\"}}\n")
    }

    /// Writes one line of a quiet team and 1,000 of a busy one to `path`, and checks the files in `directory`.
    fn check_flood(path: &Path, directory: &Path) {
        let mut files = Files { rotation_bytes: LIMIT, ..Files::new(path, Arc::default()) };
        let read_all = || -> String {
            let entries = fs::read_dir(directory).unwrap();
            entries.filter_map(|entry| fs::read_to_string(entry.unwrap().path()).ok()).collect()
        };
        files.write(&line("quiet", 0));
        for number in 0..1000 {
            files.write(&line("busy", number));
            assert!(read_all().len() as u64 <= 3 * LIMIT);
        }
        let (text, losses) = (read_all(), files.losses.read());
        assert!(text.contains(&line("quiet", 0)) && !text.contains(&line("busy", 0)), "{text}");
        assert!((970..1000).all(|number| text.contains(&line("busy", number))), "{text}");
        assert_eq!((text.lines().count() as u64 + losses.rotated_out, losses.dropped), (1001, 0));
    }

    #[test]
    fn a_busy_team_displaces_only_its_own_records() {
        let directory = tempfile::tempdir().unwrap();
        check_flood(&directory.path().join("audit.log"), directory.path());
        assert!(directory.path().join("audit.log.1").exists());
    }

    #[test]
    fn a_file_that_cannot_be_renamed_keeps_taking_records() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("audit.1")).unwrap();
        check_flood(&directory.path().join("audit"), directory.path());
    }

    #[test]
    fn the_target_of_a_link_is_rotated() {
        let [links, volume] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let link = links.path().join("audit");
        std::os::unix::fs::symlink(volume.path().join("audit"), &link).unwrap();
        check_flood(&link, volume.path());
        assert!(link.is_symlink() && fs::read_dir(links.path()).unwrap().count() == 1);
    }

    #[test]
    fn a_failed_write_is_counted_with_its_cause() {
        let mut files = Files::new(Path::new("/dev/full"), Arc::default());
        files.write("one\ntwo\n");
        let losses = files.losses.read();
        assert!(losses.dropped == 2 && losses.cause.starts_with("cannot write /dev/full"), "{losses:?}");
    }
}
