//! Post-copy on the source: sends the remaining pages after the switchover.
//!
//! ```text
//! stopped, missing … missing ─▶ Ready: serve ─▶ … Committed ─ complete ─▶ Done
//!                                                 │ link lost        ▲
//!                                                 ▼                  │ bulk streams open: serve what is missing
//!                                  wait ─▶ connect ─▶ rejoin ─▶ missing … missing
//! ```
//! Pages are served from `Ready` or the first fault on, so most of them are transferred while the commit is being agreed. The source keeps
//! the VM's memory unchanged until the target confirms that it has all pages.

use super::{CONNECT_TIMEOUT, PostCopyProgress, Source, SourceCommand, State, Switchover};
use crate::{
    bitmap::PageBitmap,
    moment::Moment,
    wire::{FinalTransfer, Kept, PageWords, ToTarget, batch::Round},
};
use std::{sync::Arc, time::Duration};
use types::PageIndex;

/// Delay between attempts to reconnect to the target, short enough to find a restored link before the guest's timeouts
/// expire.
const RECONNECT_PAUSE: Duration = Duration::from_millis(250);

/// Maximum number of page requests queued while the bulk streams are being opened. Each request blocks one VM thread.
const REQUESTED_MAX: usize = 1024;

impl Source {
    pub(super) fn on_missing_listed(&mut self, now: Moment, missing: PageBitmap) -> Vec<SourceCommand> {
        let State::Finishing { stop } = &mut self.state else { return Vec::new() };
        stop.timeline.pages_in(now);
        self.stats.pages_remaining = missing.count();
        let commands =
            PageWords::of(&missing).into_iter().map(|pages| SourceCommand::Send(ToTarget::Missing(pages)));
        let commands = commands.collect();
        stop.serving.missing = Some(Arc::new(missing));
        commands
    }

    pub(super) fn begin_serving(&self, stop: &mut Switchover) -> Vec<SourceCommand> {
        let Some(missing) = stop.serving.missing.clone() else { return Vec::new() };
        stop.serving.is_serving = true;
        let round = Round(self.stats.rounds);
        let mut commands = vec![SourceCommand::Serve { round, missing }];
        let wanted = std::mem::take(&mut stop.serving.requested).into_iter();
        commands.extend(wanted.map(|page| SourceCommand::SendUrgent { page }));
        commands
    }

    fn serving(&mut self) -> Option<&mut PostCopyProgress> {
        match &mut self.state {
            State::Ready { stop } | State::Proposed { stop } | State::Committed { stop, .. }
                if stop.rest == FinalTransfer::OnDemand =>
            {
                Some(&mut stop.serving)
            }
            State::Finishing { stop } if stop.serving.is_serving => Some(&mut stop.serving),
            _ => None,
        }
    }

    pub(super) fn on_need(&mut self, page: PageIndex) -> Vec<SourceCommand> {
        let page_count = self.settings.page_count;
        self.stats.pages.faulted += 1;
        // A hypervisor reads guest memory while it loads the state. Its first fault shows that the target takes pages.
        if let State::Finishing { stop } = &self.state
            && stop.serving.missing.is_some()
            && !stop.serving.is_serving
            && page.0 < page_count
        {
            let mut stop = stop.clone();
            stop.serving.requested.push(page);
            let commands = self.begin_serving(&mut stop);
            self.state = State::Finishing { stop };
            return commands;
        }
        match self.serving() {
            Some(serving) if page.0 < page_count => {
                if serving.is_serving {
                    return vec![SourceCommand::SendUrgent { page }];
                }
                if serving.requested.len() < REQUESTED_MAX {
                    serving.requested.push(page);
                }
                Vec::new()
            }
            _ => self.out_of_turn("need"),
        }
    }

    pub(super) fn on_complete(&mut self) -> Vec<SourceCommand> {
        let Some(serving) = self.serving() else { return self.out_of_turn("complete") };
        serving.is_complete = true;
        match &self.state {
            State::Committed { stop, .. } => {
                let stop = stop.clone();
                self.finish_if_over(&stop)
            }
            _ => Vec::new(),
        }
    }

    /// Finishes the migration once the target reports that the VM runs and, with post-copy, that it has all pages.
    pub(super) fn finish_if_over(&mut self, stop: &Switchover) -> Vec<SourceCommand> {
        let has_all = stop.rest == FinalTransfer::Now || stop.serving.is_complete;
        if stop.resumed.is_some() && has_all && !self.handing.owes_volumes {
            self.finish(stop)
        } else {
            Vec::new()
        }
    }

    pub(super) fn commit_on_demand(&mut self, now: Moment, stop: Switchover) -> Vec<SourceCommand> {
        self.enter(State::Committed { stop: stop.clone(), deadline: None });
        let commands = self.finish_if_over(&stop);
        if self.has_link || !commands.is_empty() { commands } else { self.wait_for_link(now) }
    }

    /// Closes the broken link and schedules a reconnection. The VM on the target waits in the meantime.
    pub(super) fn wait_for_link(&mut self, now: Moment) -> Vec<SourceCommand> {
        if let State::Committed { stop, deadline } = &mut self.state {
            stop.serving.is_serving = false;
            stop.serving.requested.clear();
            *deadline = Some(now.after(RECONNECT_PAUSE));
        }
        vec![SourceCommand::CloseLink { why: "the link broke, another one follows".to_owned() }]
    }

    pub(super) fn connect_again(&mut self, now: Moment) -> Vec<SourceCommand> {
        if let State::Committed { deadline, .. } = &mut self.state {
            // Set a backstop deadline for reconnecting; the connection attempt normally times out earlier.
            *deadline = Some(now.after(2 * CONNECT_TIMEOUT));
        }
        vec![SourceCommand::Connect]
    }

    pub(super) fn on_connected_again(&mut self) -> Vec<SourceCommand> {
        let (migration, vm, page_count) =
            (self.settings.migration, self.settings.vm, self.settings.page_count);
        let State::Committed { stop, deadline } = &mut self.state else { return Vec::new() };
        if stop.rest == FinalTransfer::Now || self.has_link {
            return Vec::new();
        }
        *deadline = None;
        stop.serving.listed_missing = Some(PageBitmap::new(page_count));
        self.has_link = true;
        vec![SourceCommand::Send(ToTarget::Rejoin { migration, vm })]
    }

    pub(super) fn on_missing(&mut self, pages: &PageWords) -> Vec<SourceCommand> {
        let State::Committed { stop, .. } = &mut self.state else { return self.out_of_turn("missing pages") };
        let Some(named) = &mut stop.serving.listed_missing else { return self.out_of_turn("missing pages") };
        pages.add_to(named);
        if !pages.is_last {
            return Vec::new();
        }
        stop.serving.missing = stop.serving.listed_missing.take().map(Arc::new);
        vec![SourceCommand::OpenBulk { ports: Vec::new(), kept: Kept::Nothing }]
    }

    pub(super) fn serve_again(&mut self) -> Vec<SourceCommand> {
        let State::Committed { stop, .. } = &self.state else { return Vec::new() };
        let mut stop = stop.clone();
        let commands = if self.has_link { self.begin_serving(&mut stop) } else { Vec::new() };
        if let State::Committed { stop: current, .. } = &mut self.state {
            *current = stop;
        }
        commands
    }
}
