//! Compares each changed key with its current state. Nothing is written yet.

use super::links::{Links, SetId, UNSELECTED};
use super::plan::{Difference, Plan};
use super::revert::{Sets, SetsBuilder};
use super::{Action, Job, MAX_CONCURRENT_REQUESTS, of_key};
use crate::backup::moment::Moment;
use crate::backup::temporary_error;
use crate::error::{Exit, Failure};
use crate::keys::{has_content, printable, progress};
use crate::output::print_stderr;
use crate::response;
use crate::server::Effect;
use futures::{StreamExt as _, stream};
use reqwest::Method;
use std::collections::HashSet;

/// The writes that an undo needs.
pub(super) struct Checked {
    pub(super) sets: Sets,
    pub(super) restores: u64,
    pub(super) deletes: u64,
    /// The reason why the writes could divide a transaction, apart from skipped keys and those in doubt.
    pub(super) obstacle: Option<Obstacle>,
}

pub(super) struct Obstacle {
    pub(super) text: String,
    /// The remedy other than `--partial`.
    pub(super) remedy: Option<&'static str>,
}

pub(super) const STOP_WRITERS: &str = "stop the writers and pass a later --to";

enum Finding {
    /// The key is as the period left it. It has this version, or 0 if it is absent.
    Untouched {
        action: Action,
        version: u64,
    },
    /// A later write has given the key its earlier state. That may be an earlier undo, or a coincidence.
    Returned,
    Left(Action),
}

impl Job<'_> {
    /// Counts the keys that need no write, and lists those that cannot be reverted. A dry run lists the writes too.
    pub(super) async fn check(&self, plan: Plan) -> Result<Checked, Failure> {
        let (mut differences, bar) = (plan.differences().map_err(temporary_error)?, progress("checking", None));
        let (mut sets, mut returned, mut restores, mut deletes) = (SetsBuilder::new(), HashSet::new(), 0, 0);
        let mut notice = plan.why_incomplete.as_ref();
        while let batch = differences.next_batch().map_err(temporary_error)?
            && !batch.is_empty()
        {
            let examine = async |difference: Difference| (self.examine(&difference).await, difference.old);
            let mut findings = stream::iter(batch).map(&examine).buffered(MAX_CONCURRENT_REQUESTS);
            while let Some((finding, old)) = findings.next().await {
                let (mut finding, set) = (finding.map_err(of_key(old.key()))?, plan.links.set_of(old.key()));
                // An absent key has no version, so only the backup can show that it was written and deleted again.
                if plan.why_incomplete.is_some() && matches!(finding, Finding::Untouched { version: 0, .. }) {
                    finding = Finding::Left(Action::Doubt);
                    if let Some(why) = notice.take() {
                        bar.suspend(|| {
                            print_stderr(&format!("absent keys may have been deleted again, because {why}"))
                        });
                    }
                }
                let (Finding::Untouched { action, .. } | Finding::Left(action)) = finding else {
                    self.count(Action::None, 1);
                    returned.extend(set);
                    continue;
                };
                bar.inc(1);
                if action != Action::None && (self.dry_run || !action.is_write()) {
                    bar.suspend(|| self.list(action, old.key()))?;
                }
                if let Finding::Untouched { version, .. } = finding {
                    *(if action == Action::Restore { &mut restores } else { &mut deletes }) += 1;
                    sets.push(set, old, version).map_err(temporary_error)?;
                } else {
                    self.count(action, 1);
                }
            }
        }
        let sets = sets.finish().map_err(temporary_error)?;
        let obstacle = find_obstacle(&sets, &plan.links, &returned).map_err(temporary_error)?;
        Ok(Checked { sets, restores, deletes, obstacle })
    }

    async fn examine(
        &self,
        Difference { old, new, is_in_doubt, has_later_write }: &Difference,
    ) -> Result<Finding, Failure> {
        if *is_in_doubt {
            return Ok(Finding::Left(Action::Doubt));
        }
        let current = match self.pacer.send(|| self.pacer.remote.data_of(Method::GET, old.key()), Effect::Read).await {
            Err(failure) if failure.exit == Exit::NotFound => None,
            result => Some(result?),
        };
        let Moment(now_ms) = Moment::now();
        let action = if old.exists_at(now_ms) { Action::Restore } else { Action::Delete };
        Ok(match current {
            None => match (!new.exists_at(now_ms) && !has_later_write, action) {
                (true, Action::Restore) => Finding::Untouched { action, version: 0 },
                (false, Action::Restore) => Finding::Left(Action::Skip),
                (true, _) => Finding::Left(Action::None),
                (false, _) => Finding::Returned,
            },
            Some(current) if current.headers.contains_key("scatter-session") => Finding::Left(Action::Skip),
            Some(current) if response::version(&current.headers) == Some(new.version) => {
                Finding::Untouched { action, version: new.version }
            }
            Some(current) if has_content(&current, old.value.as_deref(), &old.meta) => Finding::Returned,
            Some(_) => Finding::Left(Action::Skip),
        })
    }
}

/// An undo writes all keys of a set or none, so a set of which only some keys have `returned` had another writer.
fn find_obstacle(sets: &Sets, links: &Links, returned: &HashSet<SetId>) -> std::io::Result<Option<Obstacle>> {
    let mut reader = sets.reader()?;
    while let Some(set) = reader.next()? {
        if let Some(why) = &links.why_unknown {
            return Ok(Some(Obstacle { text: why.clone(), remedy: None }));
        }
        let (others, remedy) = if set.id == Some(UNSELECTED) {
            ("a key that --prefix does not select", Some("add its prefix, which --dry-run without --prefix shows"))
        } else if set.is_too_large {
            ("more than one transaction can revert", None)
        } else if set.id.is_some_and(|id| returned.contains(&id)) {
            ("a key that has changed again", Some(STOP_WRITERS))
        } else {
            continue;
        };
        let note = if links.has_gap { " (all changes in a gap of the backup count as one transaction)" } else { "" };
        let text = format!("that `{}` changed together with {others}{note}", printable(set.rows[0].key()));
        return Ok(Some(Obstacle { text, remedy }));
    }
    Ok(None)
}
