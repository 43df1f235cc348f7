//! Post-copy on the target: receives the remaining pages after the switchover.
//!
//! ```text
//! missing … missing ─▶ discard ──▶ Ready ─ resumed ─▶ Filling ─ all in: complete ─ closed by the source ─▶ Resumed
//!                                    │ ▲                │ ▲
//!                          link lost ▼ │ rejoin         ▼ │ rejoin: report the missing and the faulted pages
//! ```

use super::{Filling, PostCopyFill, Ready, State, Target, TargetCommand, TargetFailure, finish::resumed};
use crate::{
    bitmap::PageBitmap,
    machine::PageSupply,
    source::ResumedParts,
    wire::{FinalTransfer, PageWords, ToSource},
};
use types::{MigrationId, PageIndex, VmId};

/// Maximum number of faulted post-copy pages that the target remembers. Each thread waits for only one page, and a VM
/// has fewer threads than this; forgotten pages arrive in the background transfer.
const FAULTED_MAX: usize = 1024;

impl Target {
    pub(super) fn on_missing(&mut self, pages: &PageWords) -> Vec<TargetCommand> {
        match &mut self.state {
            State::Finishing(finishing)
                if finishing.rest == FinalTransfer::OnDemand && !finishing.has_pages =>
            {
                pages.add_to(&mut finishing.missing);
                if !pages.is_last {
                    return Vec::new();
                }
                let (round, missing) = (finishing.last_round, finishing.missing.clone());
                vec![TargetCommand::BeginOnDemand { round, missing }]
            }
            _ => self.out_of_turn("missing pages"),
        }
    }

    pub(super) fn on_demand_begun(&mut self) -> Vec<TargetCommand> {
        let State::Finishing(finishing) = &mut self.state else { return Vec::new() };
        finishing.has_pages = true;
        finishing.load_waiting_state().into_iter().chain(self.check_ready()).collect()
    }

    pub(super) fn begin_filling(&mut self, fill: PostCopyFill, parts: ResumedParts) -> Vec<TargetCommand> {
        let (supply, is_filled) = (fill.supply, fill.is_filled);
        self.enter(State::Filling(Filling { fill, parts }));
        if supply == PageSupply::Broken {
            return if is_filled { Vec::new() } else { vec![TargetCommand::Starve(PageSupply::Broken)] };
        }
        let mut commands = vec![TargetCommand::Send(resumed(parts))];
        if is_filled {
            commands.push(TargetCommand::Send(ToSource::Complete));
        }
        commands
    }

    /// Requests a faulted page from the source. Faults can already occur in the `Ready` state, because the VM runs
    /// briefly before its process reports that, and even earlier if a hypervisor loads the state.
    pub(super) fn on_fault(&mut self, page: PageIndex) -> Vec<TargetCommand> {
        if matches!(&self.state, State::Finishing(it) if it.rest == FinalTransfer::OnDemand && it.has_pages) {
            return vec![TargetCommand::Send(ToSource::Need { page })];
        }
        let (State::Ready(Ready { fill: Some(fill), .. }) | State::Filling(Filling { fill, .. })) =
            &mut self.state
        else {
            return Vec::new();
        };
        if fill.faulted.len() == FAULTED_MAX {
            fill.faulted.clear();
        }
        fill.faulted.insert(page);
        match fill.supply {
            PageSupply::Flows => vec![TargetCommand::Send(ToSource::Need { page })],
            PageSupply::Broken => Vec::new(),
        }
    }

    pub(super) fn on_filled(&mut self) -> Vec<TargetCommand> {
        match &mut self.state {
            State::Finishing(finishing) => {
                finishing.is_filled = true;
                Vec::new()
            }
            State::Ready(Ready { fill: Some(fill), .. }) => {
                fill.is_filled = true;
                Vec::new()
            }
            State::Filling(filling) => {
                filling.fill.is_filled = true;
                filling.fill.faulted.clear();
                match filling.fill.supply {
                    PageSupply::Flows => vec![TargetCommand::Send(ToSource::Complete)],
                    // The link is down, but all pages have arrived, so let the stalled vCPUs run. The source is told of
                    // the completion when it reconnects.
                    PageSupply::Broken => vec![TargetCommand::Starve(PageSupply::Flows)],
                }
            }
            _ => Vec::new(),
        }
    }

    pub(super) fn on_link_lost(&mut self, error: String) -> Vec<TargetCommand> {
        self.without_link(TargetFailure::Link { error })
    }

    fn without_link(&mut self, failure: TargetFailure) -> Vec<TargetCommand> {
        match &mut self.state {
            State::Ready(Ready { fill: Some(fill), .. }) => {
                fill.supply = PageSupply::Broken;
                Vec::new()
            }
            State::Filling(filling) if filling.fill.supply == PageSupply::Flows => {
                filling.fill.supply = PageSupply::Broken;
                if filling.fill.is_filled {
                    Vec::new()
                } else {
                    vec![TargetCommand::Starve(PageSupply::Broken)]
                }
            }
            State::Ready(_) | State::Filling(_) => Vec::new(),
            _ => self.fail(failure),
        }
    }

    /// Handles an orderly close of the link, which means that the source has either finished or aborted.
    pub(super) fn on_link_closed(&mut self, why: String) -> Vec<TargetCommand> {
        match &self.state {
            State::Filling(filling) if filling.fill.is_filled => {
                self.enter(State::Resumed);
                Vec::new()
            }
            _ => self.without_link(TargetFailure::GivenUp { why }),
        }
    }

    pub(super) fn on_rejoin(&mut self, migration: MigrationId, vm: VmId) -> Vec<TargetCommand> {
        if migration != self.settings.migration || vm != self.settings.vm {
            return vec![TargetCommand::CloseLink];
        }
        match &mut self.state {
            State::Ready(Ready { fill: Some(fill), .. }) | State::Filling(Filling { fill, .. }) => {
                fill.supply = PageSupply::Flows;
                vec![TargetCommand::ListMissing]
            }
            _ => self.out_of_turn("rejoin"),
        }
    }

    pub(super) fn on_missing_listed(&mut self, missing: &PageBitmap) -> Vec<TargetCommand> {
        let list =
            || PageWords::of(missing).into_iter().map(|pages| TargetCommand::Send(ToSource::Missing(pages)));
        let needs = |fill: &PostCopyFill| {
            let wanted = fill.faulted.iter().filter(|page| missing.contains(**page));
            wanted.map(|&page| TargetCommand::Send(ToSource::Need { page })).collect::<Vec<_>>()
        };
        match &self.state {
            State::Ready(Ready { fill: Some(fill), .. }) if fill.supply == PageSupply::Flows => {
                list().chain(needs(fill)).collect()
            }
            State::Filling(filling) if filling.fill.supply == PageSupply::Flows => {
                // Repeat the `Resumed` message, which the source may have missed when the link broke.
                let mut commands = vec![TargetCommand::Send(resumed(filling.parts))];
                if filling.fill.is_filled {
                    commands.push(TargetCommand::Send(ToSource::Complete));
                    return commands;
                }
                commands.extend(list());
                commands.extend(needs(&filling.fill));
                commands.push(TargetCommand::Starve(PageSupply::Flows));
                commands
            }
            _ => Vec::new(),
        }
    }
}
