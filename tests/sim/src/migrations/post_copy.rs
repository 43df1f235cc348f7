//! Post-copy: the guest runs on the target before all its memory has arrived. Faulted pages are sent first.
//!
//! Invariant: every received page equals the page on the source. If the source host dies while pages are missing,
//! neither instance of the guest can continue, and the pool reboots it.

use super::Batches;
use crate::memory::PAGES;
use crate::vm::{Event, Key, Outgoing, Stage, Stream, Victim};
use crate::world::World;
use migrate::PageBitmap;
use migrate::apply::PageApplier;
use migrate::encode::{RoundPlan, RoundScope, send_round};
use migrate::held::TargetContents;
use migrate::target::TargetEvent;
use std::time::Duration;
use types::{MigrationId, PageIndex, VmId};

/// Interval between background page pushes; long enough that the guest runs while most pages are missing.
const PUSH_INTERVAL: Duration = Duration::from_millis(500);

impl World {
    /// Returns the number of migrations that completed in post-copy, with the guest already running.
    #[must_use]
    pub fn vms_completed(&self) -> usize {
        self.completed
    }

    /// Returns a VM that is stalled on missing post-copy pages, if any. Call only after all hosts have had time to
    /// restart.
    pub(crate) fn starved_vm(&self) -> Option<VmId> {
        let mut machines = self.machines.iter();
        machines.find_map(|((vm, _), machine)| machine.is_starved().then_some(*vm))
    }

    /// Injects the `Victim::Departure` fault, if it is planned: the migration's source host dies, and the target
    /// notices the lost connection before it resumes the guest.
    pub(super) fn inject_departure_fault(&mut self, id: MigrationId) {
        if self.planned_fault.is_none_or(|(_, victim)| victim != Victim::Departure) {
            return;
        }
        self.planned_fault = None;
        let source = self.links.get(&id).and_then(|link| self.machines.get(&link.source));
        self.pending_power_cut = source.map(|machine| machine.host);
        self.tell_target(id, TargetEvent::LinkLost { error: "its source died".to_owned() });
    }

    fn sender(&mut self, id: MigrationId) -> Option<&mut Outgoing> {
        let key = self.links.get(&id)?.source;
        self.machines.get_mut(&key)?.outgoing(id)
    }

    /// Sends one of the remaining post-copy pages and schedules sending the next.
    pub(super) fn push(&mut self, id: MigrationId) {
        let Some(unsent) = self.sender(id).map(|part| &part.unsent) else { return };
        let runs = unsent.runs(0..unsent.words().len());
        let Some(next) = runs.first().map(|run| run.start) else { return };
        self.send_missing(id, next);
        self.agenda.plan(self.now + PUSH_INTERVAL, (id, Event::Push));
    }

    /// Sends a page that the target lacks, unless it has already been sent.
    pub(super) fn send_missing(&mut self, id: MigrationId, page: PageIndex) {
        let Some(part) = self.sender(id).filter(|part| part.unsent.contains(page)) else { return };
        part.unsent.remove(page);
        let round = part.last_round;
        let Some(memory) = self.links.get(&id).map(|link| link.memory.clone()) else { return };
        let mut pages = PageBitmap::new(PAGES);
        pages.insert(page);
        let plan = RoundPlan { round, scope: RoundScope::Last, pages: &pages, window: None, streams: 1 };
        let mut batches = Batches::default();
        if let Err(error) = send_round(&*memory, plan, &mut TargetContents::new(None, 0), &mut batches) {
            panic!("{id}: {error}");
        }
        for (stream, batch) in batches.0 {
            self.send(id, Stream::Pages(stream), Event::Pages { stream, batch });
        }
    }

    /// Lets a post-copy guest write a random page, and raises a page fault if the page is missing.
    ///
    /// # Panics
    /// Panics if a received page differs from the page on the source.
    pub(super) fn touch_memory(&mut self, key: Key) {
        let now_ns = self.now_ns();
        let Some(machine) = self.machines.get(&key).filter(|machine| machine.runs(now_ns)) else { return };
        let (Some(id), memory) = (machine.filled_by(), machine.memory.clone()) else { return };
        let Some((source, left)) = self.links.get(&id).map(|link| (link.source, link.memory.clone())) else {
            return;
        };
        assert_eq!(
            left.first_differing_page(&memory),
            None,
            "{id}: a page came that is not what the guest left"
        );
        let (page, number) = (self.random.below(PAGES), self.fresh());
        if !memory.touch(page, number) {
            self.tell_target(id, TargetEvent::Fault { page: PageIndex(page) });
        }
        if self.planned_fault.is_some_and(|(_, victim)| victim == Victim::Pages) {
            self.planned_fault = None;
            self.pending_power_cut = self.machines.get(&source).map(|machine| machine.host);
        }
    }

    /// Notifies the target if the last post-copy page has arrived.
    ///
    /// # Panics
    /// Panics if the guest's memory differs from its memory on the source.
    pub(super) fn check_post_copy_done(&mut self, id: MigrationId) {
        let Some((key, left)) = self.links.get(&id).map(|link| (link.target, link.memory.clone())) else {
            return;
        };
        let Some(machine) = self.machines.get_mut(&key) else { return };
        let memory = machine.memory.clone();
        let Some(part) = machine.incoming(id) else { return };
        if !part.applier.as_mut().is_some_and(PageApplier::has_filled) {
            return;
        }
        assert_eq!(left.first_differing_page(&memory), None, "{id}: the guest has other memory than it left");
        self.completed += usize::from(matches!(part.stage, Stage::Resumed));
        self.schedule_local(id, Event::AtTarget(TargetEvent::Filled));
    }
}
