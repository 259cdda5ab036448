//! Serves the requests of the cut protocol: proposes commands, and reads pages from pinned views.

use super::{NodeService, malformed};
use crate::apply::ViewRequest;
use crate::driver::events::{Event, Waiter, store_error_reply};
use scatter_core::admission::Demand;
use scatter_core::codec::Encode as _;
use scatter_core::cut::{CutAction, CutCommand, CutCursor, CutOutcome, CutScope};
use scatter_core::scan::PageLimits;
use scatter_core::types::FeatureLevel;
use scatter_wire::{Epoch, ReadSource, Refusal, ReplyBody};
use tokio::sync::oneshot;

impl NodeService {
    pub(super) fn cut_command(&self, command: &CutCommand, waiter: Waiter) {
        if !command.is_well_formed() {
            return waiter.answer(malformed("the command exceeds the limits of a cut"));
        }
        let Some(replica) = self.serving.groups.load().owner_at(&command.at).cloned() else {
            return waiter.answer(self.not_owner_of(&command.at));
        };
        // Only a leader reports `Unsupported`, because a follower's feature level may be outdated.
        if matches!(command.action, CutAction::CheckContinuity { .. } | CutAction::InRange { .. })
            && replica.level < FeatureLevel::HISTORY
            && self.serving.leads(self.node(), replica.group)
        {
            return waiter.answer(self.below_level(|| ReplyBody::Cut { outcome: Box::new(CutOutcome::Unsupported) }));
        }
        self.inbox.push(Event::Propose { group: replica.group, command: command.to_bytes(), waiter });
    }

    /// Replies with a page of a cut once the request is admitted.
    pub(super) fn cut_page(&self, scope: Option<CutScope>, cursor: CutCursor, limits: PageLimits, waiter: Waiter) {
        if !cursor.is_well_formed() {
            return waiter.answer(malformed("the cursor exceeds the limits of a cut"));
        }
        self.admit(cursor.group, Demand::CUT_PAGE, waiter, move |service, waiter| {
            service.spawn_cut_page(scope, cursor, limits, waiter)
        });
    }

    fn spawn_cut_page(&self, scope: Option<CutScope>, cursor: CutCursor, limits: PageLimits, mut waiter: Waiter) {
        let Ok(permit) = self.page_readers.capacity.clone().try_acquire_owned() else {
            return waiter.answer(ReplyBody::refused(Refusal::Overloaded));
        };
        let service = self.clone();
        tokio::spawn(async move {
            let reply = service.read_cut_page(scope, cursor, limits, &mut waiter).await;
            waiter.answer(reply.unwrap_or(ReplyBody::refused(Refusal::Draining)));
            drop(permit);
        });
    }

    /// Returns `None` if the node is stopping. The page does not count as load of its group, so that a backup does not
    /// make the policies split or move groups.
    async fn read_cut_page(
        &self,
        scope: Option<CutScope>,
        cursor: CutCursor,
        limits: PageLimits,
        waiter: &mut Waiter,
    ) -> Option<ReplyBody> {
        let (reply, view) = oneshot::channel();
        self.inbox.push(Event::CutView(Box::new(ViewRequest { scope, cursor: cursor.clone(), reply })));
        let view = match view.await.ok()? {
            Ok(view) => view,
            Err(missing) => return Some(ReplyBody::NoView { missing }),
        };
        let _permit = self.page_readers.admit().await;
        if waiter.is_expired() {
            return Some(self.serving.drop_expired());
        }
        let (group, path) = (cursor.group, ReadSource::Stale);
        Some(match self.page_readers.read(move || view.read(&cursor, limits)).await? {
            Ok(Some(page)) => {
                self.serving.counts.on_page(path.into(), page.rows.len());
                ReplyBody::Page { page, group, epoch: Epoch::default(), path, staleness_ms: None }
            }
            Ok(None) => malformed("the cursor is outside its part of the cut"),
            Err(error) => store_error_reply(&error),
        })
    }
}
